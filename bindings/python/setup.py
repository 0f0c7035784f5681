"""Builds libpawl from the surrounding source tree and links it into the extension module."""
import os
import re
import shlex
import subprocess
from glob import glob
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

ROOT = Path(__file__).resolve().parents[2]


class BuildWithLibpawl(build_ext):
    def build_extension(self, extension):
        # pip's build isolation would hide Meson's own Python modules.
        env = dict(os.environ, PYTHONPATH="", PYTHONNOUSERSITE="")

        def output(*command):
            return subprocess.check_output(command, env=env, text=True).strip()

        package_dir = output(ROOT / "bindings/build-libpawl")
        env["PKG_CONFIG_PATH"] = f"{package_dir}:{env.get('PKG_CONFIG_PATH', '')}"
        extension.extra_compile_args += shlex.split(output("pkg-config", "--cflags", "libpawl"))
        extension.extra_link_args += shlex.split(output("pkg-config", "--libs", "libpawl"))

        self.force = True  # libpawl may have changed
        super().build_extension(extension)


setup(
    version=re.search(r"version: '(.+?)'", (ROOT / "meson.build").read_text())[1],
    ext_modules=[
        Extension(
            "pawl._native",
            sorted(glob("native/*.c") + glob("../common/*.c")),
            include_dirs=["../common"],
            py_limited_api=True,
            extra_compile_args=["-fvisibility=hidden"],
            extra_link_args=["-Wl,--exclude-libs,ALL"],
        )
    ],
    cmdclass={"build_ext": BuildWithLibpawl},
    options={"bdist_wheel": {"py_limited_api": "cp311"}},
)
