"""The Debian package: an `ar` archive of a version and two tar archives, as `man 5 deb` describes."""

import hashlib

from release import SUMMARY, File, Release

CONFIGURATION = "etc/tollgate/tollgate.toml"
COPYRIGHT = b"Tollgate is under the Apache License 2.0: see LICENSE. THIRD-PARTY lists the other software in the binary.\n"


def pack(release: Release) -> tuple[str, bytes]:
    files = {
        "usr/bin/tollgate": release.executable(),
        CONFIGURATION: File.read("tools/dist/debian/tollgate.toml"),
        # Not below /usr: before Debian 13, the tools for units look only here.
        "lib/systemd/system/tollgate.service": File.read("deploy/tollgate.service"),
        "usr/share/doc/tollgate/copyright": File(COPYRIGHT),
        "usr/share/doc/tollgate/examples/tollgate.toml": File.read("deploy/tollgate.toml"),
        "usr/share/doc/tollgate/examples/resources.toml": File.read("deploy/resources.example.toml"),
        **release.licenses("usr/share/doc/tollgate/"),
    }
    version = release.version.replace("-", "~")  # so that 1.0.0-rc.1 sorts before 1.0.0
    members = {
        "debian-binary": b"2.0\n",
        "control.tar.gz": release.gzip(release.tar(control_files(release, version, files), "./")),
        "data.tar.gz": release.gzip(release.tar(files, "./")),
    }
    archive = bytearray(b"!<arch>\n")
    for name, content in members.items():
        archive += f"{name:16}{release.timestamp:<12}{0:<6}{0:<6}{100644:<8}{len(content):<10}`\n".encode()
        archive += content + b"\n" * (len(content) % 2)
    return f"tollgate_{version}_{release.architecture}.deb", bytes(archive)


def control_files(release: Release, version: str, files: dict[str, File]) -> dict[str, File]:
    contents = {path: file.content or b"" for path, file in sorted(files.items())}
    fields = {
        "Package": "tollgate",
        "Version": version,
        "Architecture": release.architecture,
        "Maintainer": "Tollgate contributors",
        "Installed-Size": sum(len(content) // 1024 + 1 for content in contents.values()),
        "Depends": "passwd",
        "Recommends": "ca-certificates",
        "Section": "net",
        "Priority": "optional",
        "Description": f"distributed rate limiter\n {SUMMARY}.",
    }
    sums = (f"{hashlib.md5(content, usedforsecurity=False).hexdigest()}  {path}\n" for path, content in contents.items())
    return {
        "control": File("".join(f"{name}: {value}\n" for name, value in fields.items()).encode()),
        "conffiles": File(f"/{CONFIGURATION}\n".encode()),
        "md5sums": File("".join(sums).encode()),
        **{script: File.read(f"tools/dist/debian/{script}", 0o755) for script in ("postinst", "prerm", "postrm")},
    }
