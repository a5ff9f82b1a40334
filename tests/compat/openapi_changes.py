"""Finds the changes between two OpenAPI documents that can break a client of the older one.

Anything may be added, except what a request must have. A limit may be loosened, and a list of
values may grow. The comparison errs on the safe side: it reports a schema that was rewritten to an
equivalent one.
"""

METHODS = ("get", "head", "put", "post", "delete", "patch", "options", "trace")
PROSE = {"description", "summary", "example", "examples"}

LOWER_LIMITS = {"minimum", "minLength", "minItems", "minProperties"}
UPPER_LIMITS = {"maximum", "maxLength", "maxItems", "maxProperties"}
LISTS_OF_SCHEMAS = {"allOf", "anyOf", "oneOf"}
SUBSCHEMAS = {
    "items",
    "if",
    "then",
    "else",
    "not",
    "additionalProperties",
    "unevaluatedProperties",
    "contentSchema",
}
# Keywords that restrict no value.
ANNOTATIONS = {"default", "format", "deprecated"}


def without_prose(node, has_names=False):
    """`has_names`: the keys of `node` are names, such as those of properties, and no keywords."""
    if isinstance(node, list):
        return [without_prose(one) for one in node]
    if not isinstance(node, dict):
        return node
    return {
        key: without_prose(value, not has_names and key == "properties")
        for key, value in node.items()
        if has_names or key not in PROSE
    }


def without_references(node, document):
    if isinstance(node, list):
        return [without_references(one, document) for one in node]
    if not isinstance(node, dict):
        return node

    result = {}
    if "$ref" in node:
        target = document
        for name in node["$ref"].removeprefix("#/").split("/"):
            target = target[name.replace("~1", "/").replace("~0", "~")]
        result = without_references(target, document)
    return result | {
        key: without_references(value, document) for key, value in node.items() if key != "$ref"
    }


def pairs(old, new, where, changes):
    """Yields (old, new, place) for each name that both have. Notes those that `new` lacks."""
    for name in old:
        if name in new:
            yield old[name], new[name], f"{where} {name}".strip()
        else:
            changes.append(f"{where} {name}: removed".strip())


def is_compatible(old, new, is_request):
    changes = []
    compare_schemas(old, new, is_request, "", changes)
    return not changes


def keyword_is_compatible(keyword, old, new, is_request):
    """For a keyword whose values in the two schemas differ. None stands for an absent one."""
    if keyword == "required":
        # A client need not send more than before, and gets all that it got before.
        old, new = set(old or []), set(new or [])
        return new <= old if is_request else old <= new
    if keyword in LOWER_LIMITS | UPPER_LIMITS and new is None:
        return True
    if old is None:
        return keyword in ANNOTATIONS or keyword.startswith("x-") or not is_request
    if new is None:
        return False

    if keyword in LOWER_LIMITS:
        return new < old
    if keyword in UPPER_LIMITS:
        return new > old
    if keyword == "enum":
        return all(value in new for value in old)
    if keyword == "allOf" and is_request and len(new) > len(old):
        return False
    if keyword in LISTS_OF_SCHEMAS:
        return all(any(is_compatible(one, other, is_request) for other in new) for one in old)
    return False


def compare_schemas(old, new, is_request, where, changes):
    if old == new:
        return
    if isinstance(old, bool) or isinstance(new, bool):
        if old is not False:  # what was forbidden may become allowed
            changes.append(f"{where}: changed")
        return

    for member in pairs(old.get("properties", {}), new.get("properties", {}), where, changes):
        compare_schemas(member[0], member[1], is_request, member[2], changes)

    for keyword in sorted((old.keys() | new.keys()) - {"properties"}):
        before, now = old.get(keyword), new.get(keyword)
        if before == now:
            continue
        if keyword in SUBSCHEMAS and before is not None and now is not None:
            compare_schemas(before, now, is_request, f"{where} {keyword}", changes)
        elif not keyword_is_compatible(keyword, before, now, is_request):
            changes.append(f"{where}: {keyword} has changed")


def compare_fields(old, new, is_request, where, changes):
    """For parameters, header fields and media types, each by its name."""
    for before, now, place in pairs(old, new, where, changes):
        compare_schemas(before.get("schema", {}), now.get("schema", {}), is_request, place, changes)


def inputs_of(operation):
    """All that a request can have, by name."""
    inputs = {f"{one['in']} {one['name']}": one for one in operation["parameters"]}
    if "requestBody" in operation:
        inputs["body"] = operation["requestBody"]
    return inputs


def compare_operations(old, new, where, changes):
    old_inputs, new_inputs = inputs_of(old), inputs_of(new)
    compare_fields(old_inputs, new_inputs, True, where, changes)
    for name, one in new_inputs.items():
        if one.get("required") and not old_inputs.get(name, {}).get("required"):
            changes.append(f"{where} {name}: now required")
    compare_fields(
        old_inputs.get("body", {}).get("content", {}),
        new_inputs.get("body", {}).get("content", {}),
        True,
        f"{where} body",
        changes,
    )

    # Generated clients name their functions after this.
    if old["operationId"] != new["operationId"]:
        changes.append(f"{where}: operationId has changed")

    for before, now, place in pairs(old["responses"], new["responses"], where, changes):
        for part in ("headers", "content"):
            compare_fields(before.get(part, {}), now.get(part, {}), False, place, changes)


def operations_of(document):
    """By method and path. Each also has the parameters of its path."""
    document = without_prose(document)
    operations = {}
    for path, item in without_references(document["paths"], document).items():
        for method in item.keys() & METHODS:
            parameters = item.get("parameters", []) + item[method].get("parameters", [])
            operations[f"{method.upper()} {path}"] = item[method] | {"parameters": parameters}
    return operations


def breaking_changes(old, new):
    """Returns a line for each, such as `GET /kv/{key} query raw: removed`."""
    changes = []
    for before, now, place in pairs(operations_of(old), operations_of(new), "", changes):
        compare_operations(before, now, place, changes)
    return sorted(changes)
