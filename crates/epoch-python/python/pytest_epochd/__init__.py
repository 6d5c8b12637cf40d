"""The pytest fixture `epochd_cluster`.

pytest loads this module for every test suite in the environment. So the module is outside the
package `epochd`, and neither imports that package nor installs a hook until a test requests the
fixture.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from epochd.testing import Cluster


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("epochd_nodes", "how many nodes the fixture epochd_cluster starts", default="1")


class _ResetBeforeEachTest:
    """Resets the cluster before each test.

    A finalizer would run too early, before the previous test's fixtures end their transactions.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self) -> None:
        self._cluster.reset()


@pytest.fixture(scope="session")
def epochd_cluster(pytestconfig: pytest.Config) -> Cluster:
    """A private epochd cluster, which all clients use. It is reset before each test."""
    from epochd.testing import Cluster

    nodes = pytestconfig.getini("epochd_nodes")
    cluster = Cluster(nodes=int(nodes) if str(nodes).strip().isdecimal() else nodes)
    # Stop the cluster only after all other fixtures are torn down. Stopping it restores the
    # developer's environment variables, which those fixtures must not see.
    pytestconfig.add_cleanup(cluster.stop)
    pytestconfig.pluginmanager.register(_ResetBeforeEachTest(cluster))
    return cluster
