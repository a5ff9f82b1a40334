"""varve and varve-tool, as the operator of a cluster runs them.

`target` says whose URLs varve gets: those of a Node, of a Group, or of a list of either.
"""

import json
import os
import subprocess

from harness import clean_env, varved_path
from programs import unless_given, varve_path

COMMAND_TIMEOUT_S = 200


def tool_path():
    return os.environ.get("VARVE_TOOL") or os.path.dirname(varved_path()) + "/varve-tool"


def cluster_tool(*args):
    """Returns the output of `varve-tool cluster`, which must succeed."""
    return subprocess.run(
        [tool_path(), "cluster", *args],
        env=clean_env(),
        check=True,
        stdout=subprocess.PIPE,
        text=True,
    ).stdout


def node_tool(node, *args, code=0, stdin=subprocess.DEVNULL):
    """Runs `varve-tool cluster` with a node's settings, as without systemd. Returns all that it
    has printed."""
    settings = node.settings | {"data_dir": node.data_dir}
    env = {"VARVE_" + name.upper(): str(value) for name, value in settings.items()}
    done = subprocess.run(
        [*node.launcher, tool_path(), "cluster", *args],
        env=clean_env(env),
        stdin=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=COMMAND_TIMEOUT_S,
        check=False,
    )
    if done.returncode != code:
        raise AssertionError("%s: status %d: %s" % (args, done.returncode, done.stdout))
    return done.stdout


def start_varve(target, *args, stdin=subprocess.DEVNULL):
    """Returns the process. Its output and its errors are pipes of text."""
    targets = target if isinstance(target, list) else [target]
    command = [
        *targets[0].site.client_launcher,
        varve_path(),
        *unless_given("--timeout=50s", args),
        "--url",
        ",".join(one.url for one in targets),
        *args,
    ]
    return subprocess.Popen(
        command,
        env=clean_env(),
        stdin=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def varve(target, *args, given="", code=0):
    """Runs varve with `given` as its input, and asserts the exit status `code`. Returns the output,
    or after a failure the message."""
    with start_varve(target, *args, stdin=subprocess.PIPE) as process:
        try:
            output, errors = process.communicate(given, COMMAND_TIMEOUT_S)
        finally:
            process.kill()
    if process.returncode != code:
        raise AssertionError("varve %s: status %d: %s" % (args, process.returncode, errors))
    return errors if code else output


def export(target, *args):
    """The items, in the order in which they were printed."""
    *items, end = map(json.loads, varve(target, "export", *args).splitlines())
    if end["count"] != len(items):
        raise AssertionError("%d items before %s" % (len(items), end))
    return items
