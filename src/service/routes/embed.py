"""Makes the C file with the documents that varved serves: embed.py OUT OPENAPI CONSOLE_FILE...

The API's YAML document becomes JSON. The files of the console stay as they are.
"""

import hashlib
import json
import pathlib
import sys

import yaml

LINE_BYTES = 20
TYPES = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}


def array(name, data):
    rows = (data[at : at + LINE_BYTES] for at in range(0, len(data), LINE_BYTES))
    return (
        f"static const unsigned char {name}[] = {{\n"
        + "".join("    " + " ".join(f"{byte}," for byte in row) + "\n" for row in rows)
        + "};\n"
    )


def served(files):
    """Yields path, type and bytes. Addresses in the page are relative, so /ui needs others than
    /ui/. A redirect would have to know the path under which a proxy shows the server."""
    for file in files:
        kind, data = TYPES[file.suffix], file.read_bytes()
        if file.name == "index.html":
            yield "/ui", kind, data.replace(b'="./', b'="ui/')
            yield "/ui/", kind, data
        else:
            yield "/ui/" + file.name, kind, data


def served_openapi(file):
    """Returns the document as JSON. Its server is the folder from which a client has fetched it,
    which is right for any address and behind a proxy, and needs no trust in a request's headers."""
    document = yaml.safe_load(file.read_bytes())
    document["servers"] = [{"url": ".", "description": "The server that has sent this document."}]
    return json.dumps(document, separators=(",", ":")).encode()


def main(target, openapi, *files):
    console = list(served(files))
    digest = int(hashlib.sha256(repr(console).encode()).hexdigest()[:15], 16)
    target.write_text(
        "\n".join(
            [
                '#include "service/routes/routes.h"\n',
                array("openapi_bytes", served_openapi(openapi)),
                "const char *const openapi_json = (const char *)openapi_bytes;",
                "const size_t openapi_json_size = sizeof openapi_bytes;",
                *(array(f"file_{at}", data) for at, (_, _, data) in enumerate(console)),
                "const struct console_file console_files[] = {",
                *(
                    f'    {{"{path}", "{kind}", file_{at}, sizeof file_{at}}},'
                    for at, (path, kind, _) in enumerate(console)
                ),
                "    {0}};",
                f"const uint64_t console_digest = {digest};",
                f'const char console_tag[] = "\\"{digest}\\"";\n',
            ]
        ),
        encoding="ascii",
    )


main(*map(pathlib.Path, sys.argv[1:]))
