"""The build backend: setuptools, after a check of the platform.

pip turns to the source distribution if no wheel fits. The check comes before the installation of
setuptools, so that its message also appears with `pip install --no-index`.
"""

import sys
import sysconfig
from importlib import import_module

if sys.platform in ("win32", "cygwin"):
    sys.exit("On Windows, pawl has only a wheel for 64-bit CPython on x86-64. Use that, or WSL.")
if sys.implementation.name != "cpython" or sysconfig.get_config_var("Py_GIL_DISABLED"):
    sys.exit("pawl needs the standard build of CPython. It does not support free-threaded builds.")


def _requirements(config_settings=None):
    return ["setuptools>=77"]


def _delegate(hook):
    return lambda *args: getattr(import_module("setuptools.build_meta"), hook)(*args)


get_requires_for_build_sdist = _requirements
get_requires_for_build_wheel = _requirements
get_requires_for_build_editable = _requirements
build_sdist = _delegate("build_sdist")
build_wheel = _delegate("build_wheel")
build_editable = _delegate("build_editable")
