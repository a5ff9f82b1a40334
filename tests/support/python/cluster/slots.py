"""The maps of a sharded store."""

import binascii

from harness import until
from workload import try_request

SLOTS = 16384


def slot_of(key):
    """The slot of a key, as in Redis Cluster. Its {tag}, if it has one, must not be empty."""
    tag = key.partition("{")[2].partition("}")[0] if "}" in key else key
    return binascii.crc_hqx(tag.encode(), 0) % SLOTS


def addresses_of(node):
    """The entry that the node's group would write into a map for itself. With any other, the nodes
    would soon rewrite the map."""
    members = node.request("GET", "/cluster").json()["nodes"]
    return [{name: one[name] for name in ("url", "resp") if one.get(name)} for one in members]


def shard(**nodes):
    """Gives the first half of the slots to one group and the rest to another. Each is given by its
    name and one of its nodes."""
    first, second = nodes
    slots = {
        "slots": [[0, 8191, first], [8192, 16383, second]],
        "groups": {name: addresses_of(node) for name, node in nodes.items()},
    }
    for node in nodes.values():
        answer = node.request("PUT", "/admin/cluster/slots", slots, [("If-None-Match", "*")])
        assert answer.status == 200, answer


def replace_map(node, slot_map):
    """Gives the node's group this map. Tries again if a node has just changed the old one."""

    def put():
        tag = node.request("GET", "/cluster/slots").header("ETag")
        return node.request(
            "PUT",
            "/admin/cluster/slots",
            slot_map,
            [("If-Match", tag) if tag else ("If-None-Match", "*")],
        )

    until(lambda: put().status == 200, "the group takes the map")


def read_map(group):
    """The group's map, or None if none of its nodes serves."""
    answers = (try_request(node, "GET", "/cluster/slots") for node in group.nodes)
    answer = next(filter(None, answers), None)
    return answer and answer.json()


def claims_of(group, slot_map):
    """The set of slots that this map gives to the group."""
    return {
        slot
        for first, last, owner in slot_map["slots"]
        if owner == group.name
        for slot in range(first, last + 1)
    }


def settled_claims(groups):
    """{name: slots}. No move may be left, and each slot must have exactly one owner."""
    maps = [until(lambda group=group: read_map(group), "a map") for group in groups]
    claims = {group.name: claims_of(group, one) for group, one in zip(groups, maps)}
    if any("move" in one for one in maps) or sorted(
        slot for slots in claims.values() for slot in slots
    ) != list(range(SLOTS)):
        raise AssertionError("not one owner for each slot, or a move is left: %s" % maps)
    return claims
