#!/usr/bin/python3
"""Checks the executables and shared objects in one release archive, without running them.

binaries.py ARCHIVE
"""

import hashlib
import re
import struct
import subprocess
import sys
import tarfile
import tempfile
import zipfile

OWN_SYMBOL = (
    r"pawl(module)?_\w+|PyInit__native|napi_register_module_v1"
    r"|node_api_module_get_api_version_v1|Java_\w+|JNI_On\w+"
)
HOST_SYMBOL = r"_?Py\w+|napi_\w+|node_api_\w+|uv_\w+"
C_LIBRARY = (
    r"lib(c|m|dl|pthread|rt|resolv)\.so(\.\d)?|libc\.musl-\w+\.so\.1|ld-linux-[\w-]+\.so\.\d"
)
WINDOWS_LIBRARY = (
    r"(?i)(api-ms-win-[\w-]+|advapi32|bcrypt|crypt32|kernel32|python3|secur32|shell32|user32"
    r"|ws2_32)\.dll"
)
OLDEST_GLIBC = (2, 28)


def members(path):
    """Yields the name and the contents of each file in an archive."""
    if tarfile.is_tarfile(path):
        with tarfile.open(path) as archive:
            yield from (
                (entry.name, archive.extractfile(entry).read())
                for entry in archive
                if entry.isfile()
            )
    else:
        with zipfile.ZipFile(path) as archive:
            yield from ((name, archive.read(name)) for name in archive.namelist())


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def unexpected(what, names, allowed):
    names = [name for name in names if not re.fullmatch(allowed, name)]
    if names:
        yield f"{what} {', '.join(names[:10])}"


def elf_problems(path):
    headers = output(
        "llvm-readelf",
        "--file-header",
        "--segments",
        "--sections",
        "--dynamic",
        "--version-info",
        path,
    )
    for pattern, problem in (
        (r"Type:\s+DYN", "is not position-independent"),
        (r"GNU_RELRO", "has no RELRO segment"),
        (r"FLAGS.*NOW", "binds lazily"),
        (r"GNU_STACK.* RW +0x", "has an executable stack"),
    ):
        if not re.search(pattern, headers):
            yield problem
    for word in (".symtab", ".debug_info", "TEXTREL", "RUNPATH", "RPATH"):
        if word in headers:
            yield f"has {word}"
    for major, minor in set(re.findall(r"GLIBC_(\d+)\.(\d+)", headers)):
        if (int(major), int(minor)) > OLDEST_GLIBC:
            yield f"needs glibc {major}.{minor}"

    yield from unexpected("needs", re.findall(r"Shared library: \[(.+)\]", headers), C_LIBRARY)
    imports = output("llvm-nm", "--dynamic", "--undefined-only", "--just-symbol-name", path).split()
    if "GLIBC_" not in headers and "statx" in imports:
        yield "needs musl 1.2.5 for statx"
    exports = output(
        "llvm-nm", "--dynamic", "--quiet", "--defined-only", "--just-symbol-name", path
    ).split()
    yield from unexpected("exports", exports, OWN_SYMBOL)


def signature_matches(code, load_commands):
    """Verifies the page hashes of the ad-hoc signature, which macOS on arm64 requires."""
    found = re.search(r"LC_CODE_SIGNATURE\n.*\n\s*dataoff (\d+)", load_commands)
    if not found:
        return False
    blobs = code[int(found[1]) :]
    directory = blobs[struct.unpack_from(">I", blobs, 16)[0] :]
    hashes, _, _, pages, size, _, _, _, page_bits = struct.unpack_from(">5I4B", directory, 16)
    page = 1 << page_bits
    expected = b"".join(
        hashlib.sha256(code[at : min(at + page, size)]).digest() for at in range(0, size, page)
    )
    return size == int(found[1]) and directory[hashes : hashes + 32 * pages] == expected


def macho_problems(path, code):
    commands = output("llvm-objdump", "--macho", "--private-headers", path)
    libraries = re.findall(r"cmd LC_(?:LOAD|LOAD_WEAK|REEXPORT)_DYLIB\n.*\n\s*name (\S+)", commands)
    yield from unexpected("needs", libraries, r"/usr/lib/libSystem\.B\.dylib")
    if not re.search(r"minos 13\.0\b", commands):
        yield "is not built for macOS 13"
    if "ARM64" in commands and not signature_matches(code, commands):
        yield "has no valid signature"

    exports = re.findall(
        r"^0x\w+ +_(\S+)", output("llvm-objdump", "--macho", "--exports-trie", path), re.M
    )
    yield from unexpected(
        "exports", exports, OWN_SYMBOL + "|_mh_(dylib|execute)_header|__dso_handle"
    )
    if not exports:
        yield "exports nothing"
    imports = output("llvm-nm", "-m", "--undefined-only", path)
    from_host = re.findall(r"external _(\S+)(?: \(dynamically looked up\))?$", imports, re.M)
    yield from unexpected("leaves undefined", from_host, HOST_SYMBOL)


def pe_problems(path):
    headers = output("llvm-readobj", "--file-headers", "--coff-imports", "--coff-exports", path)
    for flag in "DYNAMIC_BASE", "HIGH_ENTROPY_VA", "NX_COMPAT":
        if flag not in headers:
            yield f"lacks {flag}"
    yield from unexpected("needs", re.findall(r"Import {\s+Name: (\S+)", headers), WINDOWS_LIBRARY)
    yield from unexpected("exports", re.findall(r"Export {[^}]*?Name: (\S+)", headers), OWN_SYMBOL)


def problems(archive):
    files = dict(members(archive))
    binaries = {
        name: code
        for name, code in files.items()
        if code.startswith((b"\x7fELF", b"\xcf\xfa\xed\xfe", b"MZ"))
    }
    if binaries:
        for required in ("LICENSE", "VERSIONS.txt", "openssl.txt"):
            if not any(required in name for name in files):
                yield f"{required} is missing"

    for name, code in binaries.items():
        with tempfile.NamedTemporaryFile() as file:
            file.write(code)
            file.flush()
            if code.startswith(b"MZ"):
                found = pe_problems(file.name)
            elif code.startswith(b"\x7fELF"):
                found = elf_problems(file.name)
            else:
                found = macho_problems(file.name, code)
            yield from (f"{name} {problem}" for problem in found)


if __name__ == "__main__":
    sys.exit("\n".join(problems(sys.argv[1])) or 0)
