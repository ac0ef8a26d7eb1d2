"""The wheel: no Python package, only two commands. It is `tollgate-server`, because `tollgate` is another project's name."""

import base64
import hashlib
import io
import stat
import time
import zipfile

from release import SUMMARY, File, Release

ZIP_EPOCH = 315_532_800  # 1980, the earliest time that the format has


def pack(release: Release) -> tuple[str, bytes]:
    version = release.version.replace("-", "")
    name = f"tollgate_server-{version}"
    # A static binary runs with either C library.
    platforms = [f"manylinux_2_17_{release.machine}", f"musllinux_1_1_{release.machine}"]
    metadata = [
        "Metadata-Version: 2.4",
        "Name: tollgate-server",
        f"Version: {version}",
        f"Summary: {SUMMARY}",
        "License-Expression: Apache-2.0",
        *(f"License-File: {path}" for path in release.licenses()),
    ]
    wheel = [
        "Wheel-Version: 1.0",
        "Generator: tollgate",
        "Root-Is-Purelib: false",
        *(f"Tag: py3-none-{tag}" for tag in platforms),
    ]
    files = {
        f"{name}.data/scripts/tollgate": release.executable(),
        f"{name}.data/scripts/tollgate-server": File.read("tools/dist/tollgate-server", 0o755),
        **release.licenses(f"{name}.dist-info/licenses/"),
        f"{name}.dist-info/METADATA": lines(metadata),
        f"{name}.dist-info/WHEEL": lines(wheel),
    }
    record = f"{name}.dist-info/RECORD"
    files[record] = lines([*(recorded(path, file.content or b"") for path, file in files.items()), f"{record},,"])

    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for path, file in files.items():
            entry = zipfile.ZipInfo(path, time.gmtime(max(release.timestamp, ZIP_EPOCH))[:6])
            entry.external_attr = (stat.S_IFREG | file.mode) << 16
            archive.writestr(entry, file.content or b"", zipfile.ZIP_DEFLATED, release.compression)
    return f"{name}-py3-none-{'.'.join(platforms)}.whl", buffer.getvalue()


def lines(texts: list[str]) -> File:
    return File("".join(f"{text}\n" for text in texts).encode())


def recorded(path: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return f"{path},sha256={digest},{len(content)}"
