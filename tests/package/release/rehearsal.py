#!/usr/bin/python3
"""Usage: rehearsal.py CACHE_DIR ARTIFACT

Publishes an artifact of dist/ on loopback, with tools/release/upload. Then installs it in a clean
root as its guide says, and runs the guide's first example. The tools and the example's SQLite
driver are downloaded beforehand, outside of the root.
"""

import email
import io
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
import urllib.request
import zipfile
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from images import SOURCE, Stage, shell

sys.path.insert(0, str(SOURCE / "tests"))
from harness import process
from harness.timing import wait_until

CACHE, ARTIFACT = Path(sys.argv[1]).resolve(), sys.argv[2]
GUIDE = (SOURCE / "bindings" / ARTIFACT / "README.md").read_text()


def first_block(language):
    return re.search(rf"^```{language}\n(.*?)^```", GUIDE, re.M | re.S)[1]


def install_command():
    return re.search(r"[Ii]nstall it with `(.+?)`", GUIDE)[1]


def upload(**settings):
    subprocess.run(
        [SOURCE / "tools/release/upload", ARTIFACT], env=os.environ | settings, check=True
    )


def start_registry(command):
    """Runs a shell command that listens on $PORT, and returns its URL."""
    port = process.reserve_port()
    process.background("sh", "-c", f"PORT={port}; exec {command}")

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    wait_until(is_listening, within=300)
    return f"http://127.0.0.1:{port}/"


def serve(handler):
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


class Project(Stage):
    """A clean root whose directory /app has the guide's first example."""

    def __init__(self, image, file, language):
        super().__init__(image, Path("root").resolve(), CACHE / "images")
        self.directory /= "app"
        self.path(".").mkdir()
        self.path(file).write_text(first_block(language))

    def install(self, command, **settings):
        variables = [f"{name}={value}" for name, value in settings.items()]
        start = time.monotonic()
        self.run("env", "HOME=/root", *variables, *command.split(), online=True)
        print(f"rehearsal: `{command}` took {time.monotonic() - start:.1f} s", flush=True)

    def expect(self, text, command):
        script = f"HOME=/root {command} 2>&1 | tee output"
        self.run("bash", "-o", "pipefail", "-c", script)
        assert text in self.path("output").read_text()

    def check_entry_point(self, *command):
        shutil.copy(SOURCE / "tests/package/entry-point", self.root)
        self.run("/entry-point", *command)


def python():
    shell('. "$PAWL/tools/packages.sh"; need_python_package "$PWD/pypi" pypiserver 2.4.3', CACHE)
    Path("packages").mkdir()
    url = start_registry(
        f"'{CACHE}/pypi/bin/pypi-server' run --host 127.0.0.1 --port $PORT"
        " --authenticate . --passwords . --disable-fallback packages"
    )
    upload(TWINE_REPOSITORY_URL=url, TWINE_USERNAME="owner", TWINE_PASSWORD="secret")

    project = Project("python:3.13-slim", "example.py", "python")
    project.install(install_command(), PIP_INDEX_URL=url + "simple")
    project.expect("with token", "python example.py")
    project.check_entry_point("pawl")
    project.check_entry_point("python", "-m", "pawl")


def node():
    npm_install = "npm install --prefer-offline --ignore-scripts --no-audit --prefix"
    tools = CACHE / "npm/node_modules/.bin"
    shell(f"{npm_install} npm verdaccio@6.1.6 publint@0.3.25", CACHE)
    shell('./publint --strict "$PAWL"/dist/pawl-lock-*.tgz', tools)

    configuration = {
        "storage": "storage",
        "auth": {"htpasswd": {"file": "users"}},
        "packages": {"**": {"access": "$all", "publish": "$authenticated"}},
        "middlewares": {"audit": {"enabled": False}},
        "max_body_size": "100mb",
    }
    Path("registry.yaml").write_text(json.dumps(configuration))
    url = start_registry(f"'{tools}/verdaccio' --config registry.yaml --listen 127.0.0.1:$PORT")
    sign_up = urllib.request.Request(
        url + "-/user/org.couchdb.user:owner",
        data=b'{"name": "owner", "password": "secret"}',
        headers={"Content-Type": "application/json"},
        method="PUT",
    )
    upload(npm_config_registry=url, NPM_TOKEN=json.load(urllib.request.urlopen(sign_up))["token"])

    project = Project("node:24-slim", "example.mjs", "js")
    shell(f"{npm_install} . libsql@0.5", project.path("."))
    project.install(install_command(), npm_config_registry=url)
    project.expect("with token", "node example.mjs")
    project.expect("postgresql", "npx --offline pawl version")
    project.check_entry_point("node_modules/.bin/pawl")


class Handler(SimpleHTTPRequestHandler):
    def reply(self, status, content_type, text):
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.end_headers()
        self.wfile.write(text.encode())


class Central(Handler):
    """Accepts a bundle like Maven Central's Publisher API, and serves its files below /maven."""

    def do_POST(self):
        if "/upload" not in self.path:
            status = {"deploymentId": "1", "deploymentState": "PUBLISHED", "purls": []}
            return self.reply(200, "application/json", json.dumps(status))

        body = self.rfile.read(int(self.headers["Content-Length"]))
        header = f"Content-Type: {self.headers['Content-Type']}\r\n\r\n".encode()
        [bundle] = email.message_from_bytes(header + body).get_payload()
        zipfile.ZipFile(io.BytesIO(bundle.get_payload(decode=True))).extractall("maven")
        self.reply(201, "text/plain", "1")


POM = """<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>app</groupId> <artifactId>app</artifactId> <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.xerial</groupId> <artifactId>sqlite-jdbc</artifactId> <version>3.50.3.0</version>
    </dependency>
    {}
  </dependencies>
  <build><plugins><plugin>
    <artifactId>maven-dependency-plugin</artifactId> <version>3.8.1</version>
  </plugin></plugins></build>
</project>"""

SETTINGS = """<settings><mirrors><mirror>
  <id>central</id> <mirrorOf>*</mirrorOf> <url>{}/maven</url>
</mirror></mirrors></settings>"""


def java():
    os.environ["GNUPGHOME"] = str(process.temporary_directory())
    process.defer(process.run, "gpgconf", "--kill", "all")
    gpg = ["gpg", "--batch", "--pinentry-mode", "loopback", "--passphrase", "secret"]
    process.run(*gpg, "--quick-generate-key", "owner", "rsa2048")
    url = serve(Central)
    upload(
        MAVEN_OPTS=f"-DcentralBaseUrl={url} -XX:TieredStopAtLevel=1",
        MAVEN_USERNAME="owner",
        MAVEN_PASSWORD="secret",
        MAVEN_GPG_KEY=subprocess.check_output([*gpg, "--armor", "--export-secret-keys"]),
        MAVEN_GPG_PASSPHRASE="secret",
    )

    # Maven Central requires these four files, each with a signature and two checksums.
    [pom] = Path("maven").rglob("*.pom")
    for ending in ".pom", ".jar", "-sources.jar", "-javadoc.jar":
        file = pom.with_name(pom.stem + ending)
        process.run(*gpg, "--verify", f"{file}.asc", file)
        for digest in "md5", "sha1":
            shell(f'echo "$(cat {file}.{digest})  {file}" | {digest}sum --check', ".")

    project = Project("maven:3-eclipse-temurin-21", "example.jsh", "java")
    command = "mvn -q dependency:copy-dependencies"
    project.path("pom.xml").write_text(POM.format(""))
    shell(f"{command} -Dmaven.repo.local='{CACHE}/maven'", project.path("."))
    origins = shutil.ignore_patterns("_remote.repositories")
    shutil.copytree(CACHE / "maven", project.path("/root/.m2/repository"), ignore=origins)

    project.path("/root/.m2/settings.xml").write_text(SETTINGS.format(url))
    project.path("pom.xml").write_text(POM.format(first_block("xml")))
    project.install(command, MAVEN_OPTS="-Duser.home=/root")
    class_path = "$(printf %s: target/dependency/*)."
    project.expect("with token", f"jshell --class-path {class_path} - <example.jsh")


def go():
    module = install_command().split()[-1]

    class Host(Handler):
        """Tells Go that the module's path is a Git repository, as its host would."""

        def do_GET(self):
            tag = f'<meta name="go-import" content="{module} git https://{module}">'
            self.reply(200, "text/html", tag)

    def redirect_to(repository):
        return {
            "GIT_CONFIG_COUNT": "1",
            "GIT_CONFIG_KEY_0": f"url.{repository}.insteadOf",
            "GIT_CONFIG_VALUE_0": f"https://{module}",
        }

    project = Project("golang:1.26-trixie", "main.go", "go")
    process.run("git", "init", "--bare", project.path("/module.git"))
    upload(**redirect_to(project.path("/module.git")))

    project.run("go", "mod", "init", "app")
    modules = "golang.org/x/sys/unix@v0.38.0 github.com/go-sql-driver/mysql@v1.9.3"
    shell(
        f"GOMODCACHE='{project.root}/root/go/pkg/mod' go get -modcacherw {modules}",
        project.path("."),
    )
    host = serve(Host)
    project.install(
        install_command(),
        GOFLAGS="-modcacherw",
        GOPRIVATE="*",
        GOINSECURE="*",
        HTTP_PROXY=host,
        HTTPS_PROXY=host,
        **redirect_to("/module.git"),
    )
    project.expect("with token", "go run .")


with process.scope():
    os.chdir(process.temporary_directory())
    {"python": python, "node": node, "java": java, "go": go}[ARTIFACT]()
