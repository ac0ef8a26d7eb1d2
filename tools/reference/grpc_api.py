"""The page of the gRPC API, from the descriptors and comments that protoc reads in the public .proto files."""

import re
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Iterator
from pathlib import Path

from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
    FileDescriptorSet,
    ServiceDescriptorProto,
)

from links import slug
from markup import escaped, table, ticks
from source import ROOT

PACKAGE = ".tollgate.v1."
# This file comes first, because most programs need no other.
FIRST_FILE = "tollgate/v1/permit.proto"

# protoc locates a declaration by the field numbers and indexes that lead to it from its file's descriptor.
Location = tuple[int, ...]


def page() -> Iterator[str]:
    files = sorted(parse(), key=lambda file: (file.name != FIRST_FILE, file.name))
    yield "# gRPC API"
    yield (
        "Every node serves the package [`tollgate.v1`](../../proto/tollgate/v1) at its client address. "
        "[Other languages](../guides/other-languages.md) shows how to generate stubs and call them. "
        "Duration, Timestamp and Empty are the types of `google.protobuf`. See also the [HTTP API](http.md)."
    )
    yield table(["service", "methods"], (index_row(service) for file in files for service in file.service))
    for file in files:
        yield from ProtoFile(file).section()


def parse() -> list[FileDescriptorProto]:
    root = ROOT / "proto"
    names = [path.relative_to(root).as_posix() for path in root.glob("tollgate/v1/*.proto")]
    with tempfile.NamedTemporaryFile() as output:
        options = ["--proto_path=.", "--include_source_info", f"--descriptor_set_out={output.name}"]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *names], cwd=root, check=True)
        return list(FileDescriptorSet.FromString(Path(output.name).read_bytes()).file)


def index_row(service: ServiceDescriptorProto) -> tuple[str, str]:
    return link(service.name), ", ".join(link(method.name) for method in service.method)


class ProtoFile:
    """Formats the declarations of one file with their comments."""

    def __init__(self, file: FileDescriptorProto) -> None:
        self.file = file
        self.comments = {
            tuple(found.path): markdown(
                "\n".join([*found.leading_detached_comments, found.leading_comments, found.trailing_comments])
            )
            for found in file.source_code_info.location
        }

    def section(self) -> Iterator[str]:
        file = self.file
        yield f"## {Path(file.name).name}"
        yield f"Source: [`{file.name}`](../../proto/{file.name})"
        yield from self.comments[(file.SYNTAX_FIELD_NUMBER,)]
        for index, service in enumerate(file.service):
            yield from self.service(service, (file.SERVICE_FIELD_NUMBER, index))
        for index, message in enumerate(file.message_type):
            yield from self.message(message.name, message, (file.MESSAGE_TYPE_FIELD_NUMBER, index))
        for index, enum in enumerate(file.enum_type):
            yield from self.enum(enum.name, enum, (file.ENUM_TYPE_FIELD_NUMBER, index))

    def service(self, service: ServiceDescriptorProto, location: Location) -> Iterator[str]:
        yield f"### {service.name}"
        yield from self.comments[location]
        for index, method in enumerate(service.method):
            request = ("stream of " if method.client_streaming else "") + type_link(method.input_type)
            response = ("stream of " if method.server_streaming else "") + type_link(method.output_type)
            yield f"#### {method.name}"
            yield f"{request} → {response}"
            yield from self.comments[(*location, service.METHOD_FIELD_NUMBER, index)]

    def message(self, name: str, message: DescriptorProto, location: Location) -> Iterator[str]:
        yield f"### {name}"
        yield from self.comments[location]
        rows = [
            (
                f"`{field.name}` = {field.number} <br>{field_type(field, message)}",
                self.cell((*location, message.FIELD_FIELD_NUMBER, index)),
            )
            for index, field in enumerate(message.field)
        ]
        yield table(["field and type", "meaning"], rows) if rows else "This message has no fields."
        yield from self.oneofs(message, location)
        for index, nested in enumerate(message.nested_type):
            if not nested.options.map_entry:
                yield from self.message(f"{name}.{nested.name}", nested, (*location, message.NESTED_TYPE_FIELD_NUMBER, index))
        for index, enum in enumerate(message.enum_type):
            yield from self.enum(f"{name}.{enum.name}", enum, (*location, message.ENUM_TYPE_FIELD_NUMBER, index))

    def oneofs(self, message: DescriptorProto, location: Location) -> Iterator[str]:
        # protoc also wraps each `optional` field in a oneof, which the source does not have.
        members = [field for field in message.field if field.HasField("oneof_index") and not field.proto3_optional]
        for index, oneof in enumerate(message.oneof_decl):
            if names := [field.name for field in members if field.oneof_index == index]:
                comment = self.cell((*location, message.ONEOF_DECL_FIELD_NUMBER, index))
                yield f"The oneof `{oneof.name}` holds at most one of {ticks(*names)}. {comment}".strip()

    def enum(self, name: str, enum: EnumDescriptorProto, location: Location) -> Iterator[str]:
        yield f"### {name}"
        yield from self.comments[location]
        rows = (
            (f"`{value.name}` = {value.number}", self.cell((*location, enum.VALUE_FIELD_NUMBER, index)))
            for index, value in enumerate(enum.value)
        )
        yield table(["value", "meaning"], rows)

    def cell(self, location: Location) -> str:
        """Returns a comment on one line, because the cell of a table cannot hold paragraphs or lists."""
        return re.sub(r"^\* ", "• ", "\n\n".join(self.comments[location]), flags=re.M).replace("\n", "<br>")


def field_type(field: FieldDescriptorProto, message: DescriptorProto) -> str:
    for entry in message.nested_type:
        if entry.options.map_entry and field.type_name.endswith(f".{message.name}.{entry.name}"):
            key, value = entry.field
            return f"map from {field_type(key, entry)} to {field_type(value, entry)}"
    name = (
        type_link(field.type_name)
        if field.type_name
        else FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    )
    if field.label == field.LABEL_REPEATED:
        return f"repeated {name}"
    return f"optional {name}" if field.proto3_optional else name


def type_link(full_name: str) -> str:
    return link(full_name.removeprefix(PACKAGE)) if full_name.startswith(PACKAGE) else full_name.removeprefix(".google.protobuf.")


def link(heading: str) -> str:
    return f"[{heading}](#{slug(heading)})"


def markdown(comment: str) -> list[str]:
    """Returns the blocks of a comment, with each paragraph, list item and table row on one line."""
    blocks = []
    for block in re.split(r"\n{2,}", textwrap.dedent(comment).strip()):
        if block.startswith("|"):
            blocks.append(unwrapped_table(block))
        elif re.fullmatch(r"[A-Z][a-zA-Z ]+", block):  # A line without punctuation is a title.
            blocks.append(f"**{block}**")
        elif block:
            blocks.append(escaped(re.sub(r"\n(?!\* |\d+\. ) *", " ", block), "<~"))
    return blocks


def unwrapped_table(block: str) -> str:
    """Joins each line whose first cell is empty to the row above it."""
    header, _, *lines = ([cell.strip() for cell in line.strip("|").split("|")] for line in block.splitlines())
    rows: list[list[str]] = []
    for cells in lines:
        if cells[0]:
            rows.append(cells)
        else:
            rows[-1] = [f"{start} {rest}".strip() for start, rest in zip(rows[-1], cells, strict=True)]
    return table(header, rows)
