#!/usr/bin/env python3
"""Usage: images.py ROOT_DIR ARTIFACT URL...

Carries out the Dockerfile in the guide of ARTIFACT, and takes a lock at each URL with the result.

This emulates a container engine. ROOT_DIR/*.tar are minimal Debian systems that stand in for the
base images; this program creates each once. Bubblewrap runs the steps, and only the instructions
that the guides use are known. No step has the network.
"""

import json
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[3]

# For each base image, the packages that replace its contents, and a command that completes it.
IMAGES = {
    "debian:13-slim": ("apt", "true"),
    "python:3.13-slim": ("python3-venv", "python3 -m venv /usr/local"),
    "node:24-slim": ("nodejs,npm", "true"),
    "eclipse-temurin:21-jre": ("openjdk-21-jre-headless", "true"),
    "golang:1.26-trixie": ("golang-go,gcc,libc6-dev,ca-certificates,git", "true"),
    "maven:3-eclipse-temurin-21": ("openjdk-21-jdk-headless,maven", "true"),
}

# The guide, and the commands that make the user's project. $PAWL is the clone.
PROJECTS = {
    "command": ("docs/installing.md", 'cp "$PAWL"/dist/pawl-*-linux-$(uname -m)-glibc.tar.gz .'),
    "python": (
        "bindings/python/README.md",
        """
        cp "$PAWL"/dist/pawl_lock-*.whl .
        cp "$PAWL/bindings/python/smoke.py" app.py""",
    ),
    "node": (
        "bindings/node/README.md",
        """
        cp "$PAWL"/dist/pawl-lock-*.tgz .
        npm install --prefix . --offline ./pawl-lock-*.tgz && rm -r node_modules
        cp "$PAWL/bindings/node/smoke.js" app.js""",
    ),
    "java": (
        "bindings/java/README.md",
        """
        cp "$PAWL"/dist/pawl-*[0-9].jar .
        sed 's/class Smoke/class Main/' "$PAWL/bindings/java/Smoke.java" >Main.java
        javac --release 17 -cp pawl-*.jar Main.java && jar -cf app.jar Main.class""",
    ),
    "go": (
        "bindings/go/README.md",
        r"""
        cp "$PAWL/bindings/go/tests/smoke/main.go" .
        printf 'module app\ngo 1.24\n' >go.mod
        eval "$(sed -n '/^tar /,/^go mod /p' "$PAWL/bindings/go/README.md")"
        go mod vendor  # A build step has no network.""",
    ),
}


def shell(script, directory, **options):
    return subprocess.run(
        ["bash", "-ec", f"PAWL={shlex.quote(str(SOURCE))}\n{script}"],
        cwd=directory,
        check=True,
        **options,
    )


class Stage:
    def __init__(self, image, root, bases):
        self.root, self.directory, self.entry_point = root, Path("/"), []
        root.mkdir()
        if image == "scratch":
            for mount_point in "proc", "dev", "tmp":
                (root / mount_point).mkdir()
            return

        packages, completion = IMAGES[image]
        base = bases / f"{packages}.tar"
        if not base.exists():
            bases.mkdir(parents=True, exist_ok=True)
            shell(
                f""". "$PAWL/tools/packages.sh"
                mmdebstrap --variant=essential --include='{packages}' --format=tar \\
                    --aptopt="$(apt-config dump Acquire | grep -i 'proxy\\|check-')" \\
                    trixie "$$.part" "$(debian_mirror)"
                mv "$$.part" {base.name}""",
                bases,
            )
        subprocess.run(
            ["tar", "-xf", base, "--no-same-owner", "--exclude=./dev/*"], cwd=root, check=True
        )
        self.run("sh", "-c", completion)

    def path(self, name):
        return self.root / (self.directory / name).relative_to("/")

    def run(self, *command, as_application=False, online=False):
        """The application has the network, but a read-only root and no entry in /etc/passwd."""
        access = (
            ["--ro-bind", self.root, "/", "--uid", "54321", "--gid", "54321"]
            if as_application
            else ["--bind", self.root, "/", *([] if online else ["--unshare-net"])]
        )
        subprocess.run(
            [
                "bwrap",
                "--unshare-user",
                "--unshare-pid",
                "--die-with-parent",
                *access,
                "--proc",
                "/proc",
                "--dev",
                "/dev",
                "--tmpfs",
                "/tmp",
                "--chdir",
                self.directory,
                "--clearenv",
                "--setenv",
                "PATH",
                "/usr/local/bin:/usr/sbin:/usr/bin",
                "--setenv",
                "HOME",
                "/tmp",
                *command,
            ],
            check=True,
            timeout=900,
        )

    def copy(self, origin, patterns, target):
        for pattern in patterns:
            matches = list(origin.glob(pattern.lstrip("/"))) if pattern != "." else [origin]
            assert matches, f"COPY finds no {pattern}"
            for match in matches:
                path = self.path(target)
                if match.is_dir():
                    shutil.copytree(match, path, dirs_exist_ok=True)
                else:
                    (path if target.endswith("/") else path.parent).mkdir(
                        parents=True, exist_ok=True
                    )
                    shutil.copy(match, path)


def build(dockerfile, project, work, bases):
    """Returns the last stage."""
    stages = {}
    for line in re.findall(r"^[^#\n].*", dockerfile, re.M):
        print(line, flush=True)
        instruction, text = line.split(" ", 1)
        words = text.split()
        if instruction == "FROM":
            stage = stages[words[-1]] = Stage(words[0], work / f"stage{len(stages)}", bases)
        elif instruction == "WORKDIR":
            stage.directory /= text
            stage.path(".").mkdir(parents=True, exist_ok=True)
        elif instruction == "COPY" and words[0].startswith("--from="):
            stage.copy(stages[words[0].removeprefix("--from=")].root, words[1:-1], words[-1])
        elif instruction == "COPY":
            stage.copy(project, words[:-1], words[-1])
        elif instruction == "RUN":
            stage.run("sh", "-c", text)
        else:
            assert instruction == "ENTRYPOINT", line
            stage.entry_point = json.loads(text)
    return stage


def main(bases, artifact, *urls):
    guide, commands = PROJECTS[artifact]
    [dockerfile] = re.findall(
        r"^```dockerfile\n(.*?)^```", (SOURCE / guide).read_text(), re.M | re.S
    )
    assert urls

    with tempfile.TemporaryDirectory() as work:
        (project := Path(work, "project")).mkdir()
        shell(commands, project)
        image = build(dockerfile, project, Path(work), Path(bases).resolve())
        for url in urls:
            arguments = (
                ["run", "-u", url, "smoke", "--", "true"] if artifact == "command" else [url]
            )
            image.run(*image.entry_point, *arguments, as_application=True)
            print("locked at", url)


if __name__ == "__main__":
    main(*sys.argv[1:])
