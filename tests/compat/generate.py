"""Generates requests from api/openapi.yaml: valid ones, and some with exactly one error."""

import copy
import json
from typing import NamedTuple
from urllib.parse import quote

from documents import examples_of
from harness import LazyModule, percent

jsonschema = LazyModule("jsonschema")

JSON = "application/json"
RAW = "application/octet-stream"
NDJSON = "application/x-ndjson"

# Operations that take the key from the query need one.
QUERY_KEYS = {"key": "example/1"}
# A range takes the place of that key, and needs both bounds.
RANGES = {"prefix": [], "start": [("end", "~")], "end": [("start", "!")]}
# Parameters that are only valid together with a certain body or Accept field.
COMPANIONS = {"ttl": {"body": RAW}, "ttl_ms": {"body": RAW}, "skip_damaged": {"accept": NDJSON}}
# Invalid values of these parameters cause no error: the server generates a new id.
NEVER_REFUSED = {"X-Request-Id"}

# For these members of the examples, null means "absent". The schemas do not list null as a type,
# because generators for OpenAPI 3.0 cannot read that.
MAY_BE_NULL = {"encoding", "ttl", "ttl_ms"}

# Each parameter is tried with those of these texts that its schema forbids.
ODD_TEXTS = (
    "",
    "x",
    "!",
    "-1",
    "0",
    "1.5",
    "1001",
    "99999999999999999999",
    "yes",
    "TRUE",
    "x" * 200,
    "\u20ac",
)


class Request(NamedTuple):
    what: str  # description for test output
    path: dict
    query: list  # (name, value or None)
    headers: list  # (name, value)
    body: bytes = None
    media_type: str = None

    def target(self, template):
        for name, value in self.path.items():
            text = value if name == "file" else percent(value.encode())
            template = template.replace("{%s}" % name, text)
        pairs = [
            quote(name) + ("" if value is None else "=" + quote(value, safe=""))
            for name, value in self.query
        ]
        return template + ("?" + "&".join(pairs) if pairs else "")

    def all_headers(self):
        own = [("Content-Type", self.media_type)] if self.media_type else []
        return own + [(name, value.encode()) for name, value in self.headers]


def value_of_text(schema, text):
    """Converts the text of a parameter to the type in its schema."""
    if schema.get("type") == "integer":
        return int(text) if text.lstrip("-").isdigit() else text
    if schema.get("type") == "boolean":  # the spellings are those of api/reference.md
        return {"true": True, "1": True, "false": False, "0": False}.get(text.lower(), text)
    return text


def texts_of(schema):
    """Valid texts of a parameter, including the limits."""
    if "enum" in schema:
        return list(schema["enum"])
    if schema.get("type") == "boolean":
        return ["true", "false"]
    if schema.get("type") == "integer":
        return [str(schema[name]) for name in ("minimum", "maximum", "default") if name in schema]
    return list(schema.get("examples", []))


class Generator:
    def __init__(self, api):
        self.api = api

    def schema_of(self, parameter):
        return self.api.resolve(parameter["schema"])

    def is_valid(self, schema, value):
        return jsonschema.Draft202012Validator(self.api.schema(schema)).is_valid(value)

    def plain(self, operation):
        """A request with only the required parts."""
        names = {parameter["name"] for parameter in operation.parameters}
        query = [
            (name, value)
            for name, value in QUERY_KEYS.items()
            if name in names and operation.path == "/kv"
        ]
        query += [
            (parameter["name"], str(parameter["example"]))
            for parameter in operation.parameters
            if operation.path == "/offsite" and parameter["name"] in ("history", "age_ms")
        ]
        path = {
            parameter["name"]: parameter["example"]
            for parameter in operation.parameters
            if parameter["in"] == "path"
        }
        request = Request("plain", path, query, [])
        return self.with_body(operation, request, next(iter(operation.bodies), None))

    def with_body(self, operation, request, media_type):
        if media_type is None:
            return request
        example = next(iter(examples_of(operation.bodies[media_type]).values()))
        return request._replace(body=encode(media_type, example), media_type=media_type)

    def with_parameter(self, operation, parameter, text):
        """The plain request with this parameter added. It replaces one that it excludes."""
        request = self.plain(operation)
        companions = COMPANIONS.get(parameter["name"], {})
        if companions.get("body") in operation.bodies:
            request = self.with_body(operation, request, companions["body"])
        if parameter["name"] == "consistency" and operation.path == "/kv/batch":  # no writes
            request = request._replace(body=encode(JSON, {"ops": [{"op": "get", "key": "a"}]}))
        if "accept" in companions:
            request = request._replace(headers=request.headers + [("Accept", companions["accept"])])
        request = request._replace(what="%s=%r" % (parameter["name"], text))
        if parameter["in"] == "header":
            return request._replace(headers=[(parameter["name"], text)])
        if parameter["in"] == "path":
            return request._replace(path={**request.path, parameter["name"]: text})
        query = (
            []
            if parameter["name"] in ("key", "key64")
            else [pair for pair in request.query if pair[0] != parameter["name"]]
        )
        if operation.path == "/kv":
            query = RANGES.get(parameter["name"].removesuffix("64"), query)
        if operation.path == "/changes" and parameter["name"] == "limit":
            query = [("wait", "0")]
        flag = parameter.get("allowEmptyValue") and text == ""
        return request._replace(query=query + [(parameter["name"], None if flag else text)])

    def valid(self, operation):
        """Yields a request for each valid value of a parameter, example and media type."""
        yield self.plain(operation)
        for parameter in operation.parameters:
            if parameter.get("x-sharded"):
                continue
            schema = self.schema_of(parameter)
            texts = texts_of(schema) or [parameter.get("example")]
            if parameter.get("allowEmptyValue"):
                texts = [""]
            for text in texts:
                if text is not None:
                    yield self.with_parameter(operation, parameter, text)
        for media_type, body in operation.bodies.items():
            for name, example in examples_of(body).items():
                yield self.plain(operation)._replace(
                    what="%s, example %s" % (media_type, name),
                    body=encode(media_type, example),
                    media_type=media_type,
                )
        for response in operation.responses.values():
            for media_type in response.get("content", {}):
                yield self.plain(operation)._replace(
                    what="accepts " + media_type, headers=[("Accept", media_type + ", */*;q=0.1")]
                )

    def invalid_parameters(self, operation):
        """Yields requests with one invalid, unknown or repeated parameter."""
        for parameter in operation.parameters:
            if parameter["name"] in NEVER_REFUSED or parameter.get("x-sharded"):
                continue
            schema = self.schema_of(parameter)
            for text in ODD_TEXTS:
                if not self.is_valid(schema, value_of_text(schema, text)):
                    yield self.with_parameter(operation, parameter, text)
        if operation.path.startswith("/raw/") and operation.method in ("GET", "HEAD"):
            return  # it ignores unknown parameters
        plain = self.plain(operation)
        yield plain._replace(what="unknown parameter", query=plain.query + [("colour", "1")])
        yield plain._replace(
            what="repeated parameter", query=plain.query + [("colour", "1"), ("colour", "1")]
        )

    def invalid_bodies(self, operation):
        """Yields requests whose body of JSON is an example with one error."""
        if JSON not in operation.bodies:
            return
        media_type = operation.bodies[JSON]
        schema = self.api.resolve(media_type["schema"])
        for name, example in examples_of(media_type).items():
            for what, invalid in with_one_error(example):
                if self.is_valid(schema, invalid):
                    raise AssertionError(
                        "%s: %s of example %s is still valid" % (operation.id, what, name)
                    )
                yield self.plain(operation)._replace(
                    what=what, media_type=JSON, body=encode(JSON, invalid)
                )
            text = encode(JSON, example)
            for what, body in (
                ("empty", b""),
                ("cut", text[:-1]),
                ("trailing data", text + b"{}"),
                ("bad UTF-8", text.replace(b'":"', b'":"\xff', 1)),
                (
                    "repeated member",
                    b'{"ops":[],' + text[1:].replace(b'"value"', b'"value":"","value"', 1),
                ),
            ):
                yield self.plain(operation)._replace(what=what, media_type=JSON, body=body)


def encode(media_type, example):
    if isinstance(example, str):
        return example.encode()
    return json.dumps(example, separators=(",", ":")).encode()


def with_one_error(document):
    """Yields (description, document) with one error somewhere in the document."""
    for where in places(document):
        node = node_at(document, where)
        if not may_be_null(document, where):
            yield "%s: null" % (where,), changed(document, where, None)
        yield "%s: a list in a list" % (where,), changed(document, where, [[]])
        if isinstance(node, dict):
            yield "%s: unknown member" % (where,), changed(document, where, {**node, "colour": 1})
            for name in sorted({"value", "op", "ops", "revision"} & set(node)):
                rest = {key: value for key, value in node.items() if key != name}
                yield "%s: no %s" % (where, name), changed(document, where, rest)
        if isinstance(node, int):
            yield "%s: negative" % (where,), changed(document, where, -1)
            yield "%s: a fraction" % (where,), changed(document, where, 1.5)
        if isinstance(node, list):
            yield "%s: empty" % (where,), changed(document, where, [])


def may_be_null(document, where):
    return (
        bool(where)
        and where[-1] in MAY_BE_NULL
        and node_at(document, where[:-1]).get("op") != "touch"
    )


def places(node, where=()):
    """Yields the path to each node of a JSON document, as a tuple of names and indexes."""
    yield where
    pairs = (
        node.items()
        if isinstance(node, dict)
        else enumerate(node)
        if isinstance(node, list)
        else ()
    )
    for name, child in pairs:
        yield from places(child, where + (name,))


def node_at(document, where):
    for name in where:
        document = document[name]
    return document


def changed(document, where, value):
    """A copy of the document, with `value` at this place."""
    if not where:
        return value
    document = copy.deepcopy(document)
    node_at(document, where[:-1])[where[-1]] = value
    return document
