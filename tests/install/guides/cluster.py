#!/usr/bin/python3
"""Runs the commands of cluster.md and cluster-recovery.md in config/guides, and the rolling upgrade
in upgrade.md. Where a page shows a command's output, the real output must match it, with "..."
standing for any text in a line. A prompt names the machine; the rest runs in one shell.

    cluster.py [SYSTEM]

Each machine is a set of namespaces with its own network, processes, /etc/varve and /var/lib, and
`ssh` enters it. varve's programs and etcd are taken from PATH, and systemctl.py stands in for
systemd. With SYSTEM, a folder with a Debian that has systemd and varve's packages, each
machine boots a copy of that; it needs root and systemd-nspawn.

Before a section, BEFORE causes the trouble that the section fixes, and tries mistakes. A client
writes while machines are upgraded and replaced. None of its writes may fail, or be lost.

After each section, its commands are pasted again into a shell that keeps going after an error. That
must not lose a key, overwrite a secret or a token, or define a setting twice.
"""

import collections
import itertools
import os
import pathlib
import re
import shlex
import signal
import subprocess
import sys
import time

from pages import harm_to_files, precious_files
from real_keys import KEYS
from run import APART, TOP
from shell import Shell

# `before` has, for a section: commands to run before it, and the machines that are then lost.
# `detours` lists, for a section, the parts of other pages to follow first: (page, heading), or
# (page, None) for a whole page.
Guide = collections.namedtuple("Guide", "name page before detours", defaults=[{}])
MACHINES = "abcdef"
NETWORK = "10.70.0"  # exists only in this program's own namespace
BLOCK_S = 240  # a hung command fails after this time
SLOW_STEP_S = 1  # the duration of a longer step is printed
# The prompt's machine, the command, and its output. A line that ends in an operator continues.
COMMAND = re.compile(r"^([a-f]?)\$ ((?:.*(?:&&|\||\\)\n)*.*)\n((?:(?![a-f]?\$ ).*\n)*)", re.M)
# A second paste omits these commands, because each would take a node out of service for seconds.
# `init --again` must then reject its second paste, since the other nodes are running. It also omits
# `token export`, because access.py expects to find only one export.
NOT_REPEATED = re.compile(r"cluster join|apt-get install|systemctl stop|token export")
# The variables that a page tells its reader to set on a machine.
VARIABLES = "backup=/var/lib/varve-backups/monday"

# The functions that the commands of BEFORE use. A writer puts keys until it is stopped, and
# check_keys fails if one of those that were acknowledged is missing.
PRELUDE = r"""
set -e
on() { machine=$1; shift; ssh "root@$machine.example" "$@"; }
start_writer() {
    (
        count=0
        until [ -e enough ]; do
            count=$((count + 1))
            # Only an unknown outcome (exit status 6) is no failure, as when a machine is lost.
            until varve --timeout 1m put "$1/$count" x; do [ $? = 6 ] || touch failed; done
            echo "$1/$count" >>acknowledged
            sleep 0.2
        done
    ) >/dev/null 2>>writer.log &
    until grep -qs "^$1/" acknowledged; do sleep 0.1; done
}
stop_writer() { touch enough; wait; rm enough; [ ! -e failed ] || ! cat writer.log >&2; }
check_keys() { varve ls >present; if grep -vxFf present acknowledged; then false; fi; }

# refused MACHINE TEXT ARGUMENTS [SECRET_FILE]: `varve-tool cluster ARGUMENTS` fails with this text.
# While is_new is set, the machine must afterwards still be a single server without a secret.
refused() {
    if on "$1" "varve-tool cluster $3" <"${4:-$MACHINES/secret}" 2>said; then false; fi
    grep -q "$2" said || ! cat said >&2 || return 1
    [ -z "${is_new:-}" ] || on "$1" '[ ! -e /etc/varve/cluster.secret ] &&
        until varve --url http://127.0.0.1:7070 health >/dev/null 2>&1; do sleep 0.2; done'
}
on a varve put before-the-cluster kept
"""
# The reader's own keys, which must keep their values to the end of the page. access.md shows
# the output of `count shop/`, so none has that prefix.
REAL_KEYS = [key for key in KEYS if not key.startswith("shop/")]
PUT_REAL_KEYS = f"printf 'put %s real\\n' {' '.join(REAL_KEYS)} | on a varve shell"
GET_REAL_KEYS = f"printf 'get %s\\n' {' '.join(REAL_KEYS)} | on a varve shell"
# A second paste must keep all keys, including one that is newer than any backup.
LIST_KEYS = "printf 'put newer/%s x\\nls\\n' $(date +%s%N) | on a varve shell >listed"
CHECK_LISTED_KEYS = "on a varve ls >present; if grep -vxFf present listed; then false; fi"
# a, b and c are a cluster. The operator's mistakes are refused, and each message names the cause.
MISTAKES = r"""
[ "$(varve get before-the-cluster)" = kept ]
varve token create app --scopes read >app.token
(umask 077 && on d varve-tool cluster secret >wrong)
is_new=1
refused d 'the secret is wrong' 'join a.example' wrong
refused d 'check the name' 'join e.example'
refused d 'cannot resolve' 'join --address nowhere.invalid a.example'
refused d 'argument is the secret' "join $(cat wrong)"
refused d 'has the same name or address' 'join --name b a.example'
on d 'cd /etc/varve && cp -p varved.conf before &&
    openssl req -x509 -newkey ed25519 -nodes -subj /CN=db -addext subjectAltName=IP:10.70.0.5 \
        -keyout own.key -out own.pem 2>/dev/null &&
    printf "%s = $PWD/own.%s\n" tls_cert_file pem tls_key_file key peer_ca_file pem >>varved.conf'
refused d 'is not valid for d.example' init
refused d 'is not valid for d.example' 'join a.example'
refused d 'check the name' 'join --address 10.70.0.5 e.example'
on d mv /etc/varve/before /etc/varve/varved.conf
on f varve put own data
refused f 'already contains data' 'join a.example'
[ "$(on f varve get own)" = data ]
on f 'systemctl stop varved && rm -r /var/lib/varve/* && systemctl start varved'
is_new=
on f 'systemctl stop varved && rm -r /var/lib/varve/*'
refused f 'has no store' 'init --again'
on f 'umask 077 && cat >/run/secret &&
    varve-tool cluster init --cluster other --secret-file /run/secret' <"$MACHINES/secret"
refused b 'is in cluster .* still lists this machine' 'join --again f.example'
on f 'systemctl stop varved && rm -r /var/lib/varve/* /var/lib/private/varve-etcd/*'
refused f 'has lost its data' init
on f varve-tool cluster leave
refused a 'systemctl stop varved' 'init --again'
refused a 'cannot authenticate each other' 'init --again --secret-file /dev/stdin' wrong
refused a 'different name, add --again' 'init --cluster other'
refused b 'remove-node' leave
on b 'cd /etc/varve && cp -p varved.conf before && echo "server_names = db.example" >>varved.conf'
on b varve-tool cluster join a.example 2>&1 | grep 'server_names differs on node a'
on b mv /etc/varve/before /etc/varve/varved.conf
on b varve-tool cluster join a.example
"""
# b loses its data and its settings for the cluster, as when its system is installed again.
WIPE = r"""
on b 'systemctl stop varved && rm -r /var/lib/private/varve/* /var/lib/private/varve-etcd/*'
refused b 'systemctl stop varved' 'init --again'
on b 'rm -r /etc/varve/cluster.secret /etc/systemd/system/varved.service.d &&
    systemctl daemon-reload && systemctl start varved'
"""
# d gets a truncated manifest.
DAMAGE = r"""
on d 'systemctl stop varved && truncate -s 3 /var/lib/varve/manifest-* && systemctl start varved'
varve --url https://d.example:7070 health 2>&1 | grep -q 'has closed its store'
"""
# The machines are shut down one after the other, and return under other names.
MOVE = r"""
start_writer moving
on a systemctl stop varved
stop_writer
varve --url https://b.example:7070 --timeout 1m put last x && echo last >>acknowledged
on d systemctl stop varved
on b systemctl stop varved
cp /etc/hosts hosts
sed 's/[abd]\.example/gone/' hosts >moved
for name in a b d; do on $name 'cat >/etc/hosts' <moved; done
for name in a b d; do on $name systemctl start varved; done
for name in a b d; do
    until on $name 'varve-tool cluster ca >/run/ca &&
        VARVE_CLIENT_TOKEN=$(varve-tool cluster token) varve --url https://localhost:7070 \
            --cacert /run/ca health' 2>&1 | grep -q 'no quorum'; do sleep 0.5; done
done
refused a 'may be lost' 'init --again'
refused a 'b.new.example has a newer store' 'init --again --hosts b.new.example,d.new.example'
"""
# The rest of the page knows a under its first name.
MOVE_BACK = r"""
check_keys
for name in a b d; do on $name 'cat >/etc/hosts' <hosts; done
on a varve-tool cluster join --address a.example b.new.example
export VARVE_URL=https://a.example:7070
start_writer second
stop_writer
"""
# The others have no quorum without f, so it must keep its vote while it replaces its store.
NEEDED_VOTE = r"""
on e systemctl stop varved
on f varve-tool cluster join --again a.example | grep -q "Keeping etcd's data"
on e systemctl start varved
until varve cluster status >/dev/null; do sleep 0.2; done
check_keys
"""
# Heading: (commands to run before that section, machines that are then lost for ever).
BEFORE = {
    "Upgrade a cluster": (MISTAKES + "varve --token-file app.token count; start_writer first", ""),
    "Replace a machine": ("", "c"),
    "Reinstall a machine": (WIPE, ""),
    "Replace a damaged store": (DAMAGE, ""),
    "Back up and restore": ("stop_writer; check_keys", ""),
    "Move all machines to new addresses": (MOVE, ""),
    "Recover from the loss of two machines": (MOVE_BACK, "bd"),
    "Go back to one node": (NEEDED_VOTE, ""),
}
# Upgrades and recoveries need the cluster that cluster.md sets up, and dissolves at its end.
DETOURS = {
    "Go back to one node": [
        ("config/guides/upgrade.md", "Upgrade a cluster"),
        ("config/guides/cluster-recovery.md", None),
    ],
}

# The first process of a machine without systemd. $0 is the folder with the machine's own files.
INIT = """
for folder in etc/varve etc/systemd/system var/lib run; do
    mkdir -p "$0/$folder"
    mount -n --bind "$0/$folder" "/$folder"
done
touch /etc/varve/varved.conf
echo "${0##*/}" >/proc/sys/kernel/hostname
systemctl start varved
touch /run/booted
while :; do sleep 1000 & wait; done
"""
# Stands in for ssh. The file $MACHINES/HOST has the number of that machine's first process.
SSH = """#!/bin/sh
leader=$(cat "$MACHINES/${1#root@}")
shift
exec nsenter --target "$leader" --mount --net --pid --uts env -i PATH="$PATH" UNITS="$UNITS" \
    sh -c "cd /run; $*"
"""


def sh(command):
    subprocess.run(["sh", "-ec", command], check=True)


class Machine:
    """Starts as after the installation of the packages: varved serves an empty store locally."""

    def __init__(self, work, name, system):
        self.name, self.dir, self.system, self.process = name, work / name, system, None
        self.root = None  # its file system, once it has booted
        self.dir.mkdir()
        address = f"{NETWORK}.{MACHINES.index(name) + 2}"
        sh(f"""echo {address} {name}.example {name} {name}.new.example >>/etc/hosts
            ip netns add {name}
            ip link add {name}0 master hub up type veth peer name eth0 netns {name}
            ip -n {name} address add {address}/24 dev eth0
            ip -n {name} link set eth0 up
            ip -n {name} link set lo up""")

    def boot(self):
        network = f"/run/netns/{self.name}"
        if self.system:
            sh(f"""cd {self.dir}; mkdir changes work root
                mount -t overlay -o lowerdir={self.system},upperdir=changes,workdir=work none root
                cp /etc/hosts root/etc
                echo {self.name} >root/etc/hostname""")
            command = [
                "systemd-nspawn",
                "--boot",
                "--register=no",
                "--keep-unit",
                "--console=pipe",
                f"--directory={self.dir}/root",
                f"--machine={self.name}",
                f"--network-namespace-path={network}",
            ]
        else:
            command = [
                "nsenter",
                f"--net={network}",
                "unshare",
                "--pid",
                "--uts",
                "--kill-child",
                "--mount-proc",
                "sh",
                "-ec",
                INIT,
                self.dir,
            ]
        self.process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL
        )

    def leaders(self):
        """A list with the number of the machine's first process. Empty until that exists."""
        return subprocess.run(
            ["pgrep", "--parent", str(self.process.pid)],
            check=False,
            capture_output=True,
            text=True,
        ).stdout.split()

    def wait_until_booted(self):
        probe = "systemctl --quiet is-active varved" if self.system else "test -e /run/booted"
        deadline = time.monotonic() + BLOCK_S
        while self.process.poll() is None and time.monotonic() < deadline:
            for leader in self.leaders():
                (self.dir.parent / f"{self.name}.example").write_text(leader, encoding="utf-8")
                if self.ssh(probe).returncode == 0:
                    self.root = pathlib.Path("/proc", leader, "root")
                    return
            time.sleep(0.1)
        sys.exit(f"the machine {self.name} does not boot\n{self.log()}")

    def ssh(self, command):
        return subprocess.run(
            ["ssh", f"root@{self.name}.example", command],
            check=False,
            capture_output=True,
            text=True,
        )

    def log(self):
        return self.ssh(
            "journalctl -n 30 -u varved" if self.system else "tail -n 12 /var/lib/varved.log"
        ).stdout

    def precious_files(self):
        """Returns the secrets and settings in /etc/varve and in /run, where `ssh` starts."""
        if self.process.poll() is not None:
            return {}
        return {
            f"{self.name}:/{directory}/{path}": lines
            for directory in ("etc/varve", "run")
            for path, lines in precious_files(self.root / directory).items()
        }

    def lose(self):
        """Kills all of its processes."""
        if self.process is not None and self.process.poll() is None:
            for leader in self.leaders():
                os.kill(int(leader), signal.SIGKILL)
            self.process.kill()
            self.process.wait()


class Terminal(Shell):
    """The shell on the operator's own computer, which ends at the first error."""

    def __init__(self, folder):
        self.dir = folder
        folder.mkdir()
        super().__init__(["sh"], folder)

    def run(self, text, answer):
        """Runs commands, which must print `answer` unless that is None. Returns the error, or
        None."""
        status, out, err = self.paste(text or ":", BLOCK_S)
        if status is None or self.process.poll() is not None:
            return f"{'hangs' if status is None else 'failed'}\n{out}{err[-2000:]}"
        if answer is not None and not re.fullmatch(
            re.escape(answer).replace(re.escape("..."), ".*"), out.rstrip()
        ):
            return f"shown:\n{answer}\ngot:\n{out}{err}"
        return None


def install_stand_ins(work):
    """Puts replacements for ssh, systemctl, groupadd and chgrp first into PATH."""
    programs = work / "bin"
    programs.mkdir()
    stand_in = shlex.join([sys.executable, f"{TOP}/tests/install/guides/systemctl.py"])
    systemctl = f'#!/bin/sh\nexec {stand_in} "$@"\n'
    # The machines have no users of their own.
    idle = dict.fromkeys(("groupadd", "chgrp"), "#!/bin/sh\n")
    for name, text in {"ssh": SSH, "systemctl": systemctl, **idle}.items():
        (programs / name).write_text(text, encoding="utf-8")
        (programs / name).chmod(0o755)
    for name in [name for name in os.environ if name.startswith(("VARVE_", "ETCD"))]:
        del os.environ[name]
    os.environ.update(
        PATH=f"{programs}:{os.environ['PATH']}",
        MACHINES=str(work),
        no_proxy="*",
        UNITS=f"{TOP}/systemd",
    )


def read_commands(path):
    """Yields (line number, heading, machine or '', command, the lines that are shown below it)."""
    page = pathlib.Path(TOP, path).read_text(encoding="utf-8")
    for block in re.finditer(r"^( *)```console\n(.*?)^ *```", page, re.M | re.S):
        heading = re.findall(r"^## (.*)", page[: block.start()], re.M)[-1]
        text = re.sub("^" + block[1], "", block[2], flags=re.M)
        for found in COMMAND.finditer(text):
            number = page.count("\n", 0, block.start(2)) + text.count("\n", 0, found.start()) + 1
            yield number, heading, found[1], found[2], found[3].rstrip()


def read_sections(page, detours, only=None):
    """Yields (page, heading, commands) for each section that has commands, or for the section
    `only`. A section's detours come before it."""
    detours = dict(detours)
    found_any = False
    for heading, commands in itertools.groupby(read_commands(page), lambda found: found[1]):
        if only in (None, heading):
            found_any = True
            for other_page, other_heading in detours.pop(heading, []):
                yield from read_sections(other_page, {}, other_heading)
            yield page, heading, list(commands)
    assert found_any, f"{page} has no commands in {only or 'any section'}"
    assert not detours, f"{page} lacks the sections {list(detours)}"


def on_machine(machine, text, system):
    """Returns the command that runs a page's command on the machine that its prompt names."""
    if not machine:
        return text
    upgrade = (
        "apt-get install -y --reinstall /packages/varve_*.deb /packages/varved_*.deb"
        if system
        else "systemctl restart varved"
    )
    if "apt-get install" in text:
        # By the time a reader gets to this machine, it has heard that the previous one is back.
        text = f"until varve cluster status >/dev/null; do sleep 0.2; done; {text}"
    text = text.replace("sudo ", "").replace("apt-get install -y ./varve*.deb", upgrade)
    text = shlex.quote(f"{VARIABLES}; {text}")
    # The secret is typed in wherever a command asks for it.
    return f"touch $MACHINES/secret; on {machine} {text} <$MACHINES/secret"


def paste_again(place, commands, shell, machines):
    """Yields (place, what is wrong or None) for a second paste of a section's commands."""

    def files():
        found = precious_files(shell.dir)
        for machine in machines.values():
            found |= machine.precious_files()
        return found

    yield place, shell.run(LIST_KEYS, None)
    earlier = files()
    yield place, shell.run("\n".join(["set +e", *commands, "set -e"]), None)
    yield place, harm_to_files(earlier, files()) or shell.run(CHECK_LISTED_KEYS, None)


def follow(guide, shell, machines, system):
    """Runs a page, and yields (place, what is wrong or None) for each step."""
    before = dict(guide.before)
    yield "prelude", shell.run(PRELUDE + PUT_REAL_KEYS, None)
    for page, heading, section in read_sections(guide.page, guide.detours):
        if heading in before:
            commands, lost = before.pop(heading)
            yield f'before "{heading}"', shell.run(commands, None)
            for name in lost:
                machines[name].lose()

        repeated = []
        for line, _, machine, text, shown in section:
            command = on_machine(machine, text, system)
            # `set -e` ignores a failure within a list of &&, so check its status too.
            yield f"{page}:{line}", shell.run(f"{command}\n[ $? = 0 ]", shown or None)
            if machine == "a" and "cluster init" in text:
                save = "on a cat /etc/varve/cluster.secret >$MACHINES/secret"
                yield "the secret", shell.run(save, None)
            if not NOT_REPEATED.search(text):
                repeated.append(command)
        yield from paste_again(f'second paste of "{heading}"', repeated, shell, machines)

    yield "the reader's keys", shell.run(GET_REAL_KEYS, "\n".join(["real"] * len(REAL_KEYS)))
    assert not before, f"{guide.name} never reached the sections {list(before)}"


def main(guide, system=None):
    passed = failed = 0
    work = pathlib.Path(os.environ["APART"], "machines")
    work.mkdir()
    install_stand_ins(work)
    sh(f"""umount -n /usr/local # the machine's own, which may have etcd
        mkdir -p /etc/varve /etc/systemd/system
        mount -n -t tmpfs none /run
        rm -f /etc/hosts
        echo 127.0.0.1 localhost >/etc/hosts
        ip link set lo up
        ip link add hub up type bridge
        ip address add {NETWORK}.1/24 dev hub""")
    machines = {name: Machine(work, name, system) for name in MACHINES}
    shell = Terminal(work / "home")
    try:
        for machine in machines.values():
            machine.boot()
        for machine in machines.values():
            machine.wait_until_booted()
        began = time.monotonic()
        for place, wrong in follow(guide, shell, machines, system):
            if (elapsed := time.monotonic() - began) > SLOW_STEP_S:
                print(f"{place}: {elapsed:.1f} s", flush=True)
            began = time.monotonic()
            if wrong:
                failed = 1
                print(*(f"{name}:\n{machine.log()}" for name, machine in machines.items()))
                print(f"{place}: {wrong}")
                break
            passed += 1
    finally:
        shell.kill()
        for machine in machines.values():
            machine.lose()
    print(f"{guide.name}: {passed} passed, {failed} failed, 0 skipped")
    return failed


def run_apart(guide):
    """Starts this program again under apart.sh and with its own network, and runs the guide."""
    if "APART" not in os.environ:
        os.execvp(
            "sh",
            [
                "sh",
                APART,
                "unshare",
                "--net",
                sys.executable,
                "-B",
                os.path.abspath(sys.argv[0]),
                *sys.argv[1:],
            ],
        )
    sys.exit(main(guide, *sys.argv[1:]))


if __name__ == "__main__":
    run_apart(Guide("cluster-guide", "config/guides/cluster.md", BEFORE, DETOURS))
