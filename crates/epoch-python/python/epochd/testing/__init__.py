"""A private cluster for your tests. In pytest, it is the fixture `epochd_cluster`.

with epochd.testing.Cluster() as cluster, epochd.connect().grant("reports/x") as g:
    cluster.expire("reports/x")
    g.check()  # raises GrantLost
"""

from ._cluster import Cluster

__all__ = ["Cluster"]
