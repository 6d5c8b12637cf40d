"""Starts this folder's workers, and their twins in the npm package's `test/languages`."""

from __future__ import annotations

import functools
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from job_site import Site

PYTHON, TYPESCRIPT = "python", "typescript"
_HERE = Path(__file__).resolve().parent
_NPM_PACKAGE = _HERE.parents[2] / "epoch-typescript"
_BUILD_LAST_RELEASE = """import { buildEarlierRelease } from './test/support/release.js';
    console.log(await buildEarlierRelease())"""


class Programs(ExitStack):
    """Compiles the TypeScript programs at their first use, and removes them on exit."""

    def python(self, name: str) -> list[str]:
        return [sys.executable, str(_HERE / f"{name}.py")]

    def typescript(self, name: str) -> list[str]:
        return ["node", str(self._compiled / f"test/languages/{name}.js")]

    def last_python(self, name: str) -> list[str]:
        """Returns a command that runs a program with the last release's package."""
        return ["env", f"PYTHONPATH={os.environ['EPOCHD_LAST_WHEEL']}", *self.python(name)]

    def last_typescript(self, name: str) -> list[str]:
        return ["node", str(self._last_compiled / f"test/languages/{name}.js")]

    @functools.cached_property
    def _compiled(self) -> Path:
        folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="epochd-typescript-")))
        subprocess.check_call(["node", _NPM_PACKAGE / "scripts/lay-out.js", folder])
        return folder

    @functools.cached_property
    def _last_compiled(self) -> Path:
        command = ["node", "--input-type=module", "--eval", _BUILD_LAST_RELEASE]
        variables = {**os.environ, "EPOCHD_TEST_PACKAGE": str(_NPM_PACKAGE)}
        said = subprocess.check_output(command, cwd=self._compiled, env=variables, text=True)
        return Path(said.strip())


def start_worker(site: Site, *command: str) -> tuple[subprocess.Popen[Any], list[str]]:
    """Returns the process once it has printed "ready", and the further words of that line."""
    process = site.start(*command, stdout=subprocess.PIPE)
    assert process.stdout is not None
    words = process.stdout.readline().decode().split()
    assert words[:1] == ["ready"], f"{command} has not started"
    return process, words[1:]
