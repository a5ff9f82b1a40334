"""Groups of a sharded store, and varve as their operator runs it."""

import binascii
import json
import subprocess

from harness import clean_env, until
from programs import varve_path
from workload import served

SLOTS = 16384
COMMAND_TIMEOUT_S = 200


def slot_of(key):
    """For keys whose tag, if they have one, is not empty."""
    tag = key.partition("{")[2].partition("}")[0] if "}" in key else key
    return binascii.crc_hqx(tag.encode(), 0) % SLOTS


def start_groups(groups):
    """All at once, which is faster than one after the other."""
    for group in groups:
        for machine in group.machines:
            machine.start()
    for group in groups:
        for node in group.nodes:
            node.wait_ready()
        group.nodes[0].settings["cluster_create"] = "false"
    for group in groups:
        until(lambda group=group: all(
            len(node.request("GET", "/cluster").json()["nodes"]) == len(group.nodes)
            for node in group.nodes), "the nodes know each other")


def urls_of(group):
    return ",".join(node.url for node in group.nodes)


def start_varve(url, *args, stdin=subprocess.DEVNULL):
    return subprocess.Popen([varve_path(), "--url", url, "--timeout=50s", *args], env=clean_env(),
                            stdin=stdin, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def varve(url, *args, given="", code=0):
    """Returns the output, or after a failure the message."""
    with start_varve(url, *args, stdin=subprocess.PIPE) as process:
        try:
            output, errors = process.communicate(given, COMMAND_TIMEOUT_S)
        finally:
            process.kill()
    if process.returncode != code:
        raise AssertionError("varve %s: status %d: %s" % (args, process.returncode, errors))
    return errors if code else output


def export(url, *args):
    """The items, in the order in which they were printed."""
    *items, end = map(json.loads, varve(url, "export", *args).splitlines())
    if end["count"] != len(items):
        raise AssertionError("%d items before %s" % (len(items), end))
    return items


def read_map(group):
    """The group's map, or None if none of its nodes serves."""
    answers = (served(node, "GET", "/cluster/slots") for node in group.nodes)
    answer = next(filter(None, answers), None)
    return answer and answer.json()


def claims_of(group, slot_map):
    return {slot for first, last, owner in slot_map["slots"] if owner == group.name
            for slot in range(first, last + 1)}


def settled_claims(groups):
    """{name: slots}. No move may be left, and each slot must have exactly one owner."""
    maps = [until(lambda group=group: read_map(group), "a map") for group in groups]
    claims = {group.name: claims_of(group, one) for group, one in zip(groups, maps)}
    if (any("move" in one for one in maps) or
            sorted(slot for slots in claims.values() for slot in slots) != list(range(SLOTS))):
        raise AssertionError("not one owner for each slot, or a move is left: %s" % maps)
    return claims
