#!/usr/bin/python3
"""Runs the commands of config/CLUSTER.md in one shell, and compares what they print.

    cluster.py [SYSTEM]

Each machine is a set of namespaces with its own network, processes, /etc/varve and /var/lib, and
`ssh` enters it. varve's programs and etcd are taken from PATH, and systemctl.py stands in for
systemd. With SYSTEM, a folder with a Debian that has systemd, etcd and varve's packages, each
machine boots a copy of that; it needs root and systemd-nspawn.

Before a section, BEFORE causes the trouble that the section cures. A client writes during the
upgrade and the replacement, and the store must keep each key that was acknowledged to it.
"""

import os
import pathlib
import select
import signal
import subprocess
import sys
import time

from run import APART, TOP, pair_blocks, read_blocks

PAGE = 'config/CLUSTER.md'
MACHINES = 'abcdef'
NETWORK = '10.70.0'  # exists only in this program's own namespace
BLOCK_S = 240  # a hung command fails after this time

PRELUDE = r'''
set -e
start_writer() {
    (
        count=0
        until [ -e enough ]; do
            count=$((count + 1))
            if varve put "$1/$count" x 2>/dev/null; then echo "$1/$count" >>acknowledged; fi
            sleep 0.2
        done
    ) >/dev/null &
    until grep -qs "^$1/" acknowledged; do sleep 0.1; done
}
stop_writer() { touch enough; wait; rm enough; }
check_keys() { varve ls >present; if grep -vxFf present acknowledged; then false; fi; }
'''
RAISE_ALARM = r'''
member=$(etcd_on a 'member list' | awk -F ', ' '$3 == "a" { print $1 }')
until printf '{"action":1,"alarm":1,"memberID":"%u"}' 0x$member |
    on a curl -fsS -d @- --cacert /etc/varve/ca.pem --cert /etc/varve/node.pem \
        --key /etc/varve/node.key https://a.example:2379/v3/maintenance/alarm; do sleep 1; done
while varve health; do sleep 0.5; done
'''
# For a section: commands to run before it, and the machines that are then lost.
BEFORE = {
    'Upgrade, one after the other': ('start_writer first', ''),
    'Replace a machine': ('', 'c'),
    'When etcd raises an alarm': ('stop_writer; check_keys' + RAISE_ALARM, ''),
    'Two machines are lost': ('start_writer second; stop_writer; varve --url $(url a) count', 'bd'),
}

INIT = '''
for folder in etc/varve etc/systemd/system var/lib run; do
    mkdir -p "$0/$folder"
    mount -n --bind "$0/$folder" "/$folder"
done
touch /etc/varve/varved.conf
systemctl start varved
touch /run/booted
while :; do sleep 1000 & wait; done
'''
SSH = '''#!/bin/sh
leader=$(cat "$MACHINES/${1#root@}")
shift
exec nsenter --target "$leader" --mount --net --pid sh -c "$*"
'''


def sh(command):
    subprocess.run(['sh', '-ec', command], check=True)


class Machine:
    """Starts as after the installation of the packages: varved serves an empty store locally."""

    def __init__(self, work, name, system):
        self.name, self.dir, self.system, self.process = name, work / name, system, None
        self.dir.mkdir()
        address = f'{NETWORK}.{MACHINES.index(name) + 2}'
        sh(f'''echo {address} {name}.example >>/etc/hosts
            ip netns add {name}
            ip link add {name}0 master hub up type veth peer name eth0 netns {name}
            ip -n {name} address add {address}/24 dev eth0
            ip -n {name} link set eth0 up
            ip -n {name} link set lo up''')

    def boot(self):
        network = f'/run/netns/{self.name}'
        if self.system:
            sh(f'''cd {self.dir}; mkdir changes work root
                mount -t overlay -o lowerdir={self.system},upperdir=changes,workdir=work none root
                cp /etc/hosts root/etc''')
            command = ['systemd-nspawn', '--boot', '--register=no', '--keep-unit', '--console=pipe',
                       f'--directory={self.dir}/root', f'--machine={self.name}',
                       f'--network-namespace-path={network}']
        else:
            command = ['nsenter', f'--net={network}', 'unshare', '--pid', '--kill-child',
                       '--mount-proc', 'sh', '-ec', INIT, self.dir]
        self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL,
                                        stdout=subprocess.DEVNULL)

    def leaders(self):
        """The machine's first process, once it exists."""
        return subprocess.run(['pgrep', '--parent', str(self.process.pid)], check=False,
                              capture_output=True, text=True).stdout.split()

    def wait_until_booted(self):
        probe = 'systemctl --quiet is-active varved' if self.system else 'test -e /run/booted'
        deadline = time.monotonic() + BLOCK_S
        while self.process.poll() is None and time.monotonic() < deadline:
            for leader in self.leaders():
                (self.dir.parent / f'{self.name}.example').write_text(leader, encoding='utf-8')
                if self.ssh(probe).returncode == 0:
                    return
            time.sleep(0.1)
        sys.exit(f'the machine {self.name} does not boot\n{self.log()}')

    def ssh(self, command):
        return subprocess.run(['ssh', f'root@{self.name}.example', command], check=False,
                              capture_output=True, text=True)

    def log(self):
        return self.ssh('journalctl -n 30 -u varved -u varve-etcd' if self.system else
                        'tail -n 8 /var/lib/varve*.log').stdout

    def lose(self):
        if self.process is not None and self.process.poll() is None:
            for leader in self.leaders():
                os.kill(int(leader), signal.SIGKILL)
            self.process.kill()
            self.process.wait()


class Shell:
    """Keeps its variables and functions from block to block, and ends at the first error."""

    def __init__(self, folder):
        self.dir = folder
        folder.mkdir()
        self.process = subprocess.Popen(['sh'], cwd=folder, stdin=subprocess.PIPE, text=True,
                                        stdout=subprocess.PIPE, start_new_session=True)

    def run(self, text, answer):
        """Returns the error, or None."""
        (self.dir / 'block').write_text(text + '\n', encoding='utf-8')
        print('. ./block </dev/null >out 2>err; echo', file=self.process.stdin, flush=True)
        in_time = select.select([self.process.stdout], [], [], BLOCK_S)[0]
        ended = in_time and self.process.stdout.readline()
        out, err = ((self.dir / name).read_text(encoding='utf-8') for name in ('out', 'err'))
        if not ended:
            return f'{"failed" if in_time else "hangs"}\n{out}{err[-2000:]}'
        if answer is not None and out.rstrip() != answer.rstrip():
            return f'shown:\n{answer}got:\n{out}{err}'
        return None

    def kill(self):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def install_stand_ins(work):
    programs = work / 'bin'
    programs.mkdir()
    systemctl = f'#!/bin/sh\nexec {sys.executable} -B {TOP}/tests/readme/systemctl.py "$@"\n'
    # The machines have neither packages nor users of their own.
    idle = dict.fromkeys(('apt-get', 'groupadd', 'chgrp'), '#!/bin/sh\n')
    for name, text in {'ssh': SSH, 'systemctl': systemctl, **idle}.items():
        (programs / name).write_text(text, encoding='utf-8')
        (programs / name).chmod(0o755)
    for name in [name for name in os.environ if name.startswith(('VARVE_', 'ETCD'))]:
        del os.environ[name]
    os.environ.update(PATH=f'{programs}:{os.environ["PATH"]}', MACHINES=str(work), no_proxy='*',
                      UNITS=f'{TOP}/systemd')


def steps(machines, system):
    """Yields (place, text, expected output or None), and loses machines in between."""
    page = pathlib.Path(TOP, PAGE).read_text(encoding='utf-8')
    headings = [(number, line[3:]) for number, line in enumerate(page.splitlines(), 1)
                if line.startswith('## ')]
    before = dict(BEFORE)
    yield 'prelude', PRELUDE, None
    for line, _, text, answer in pair_blocks(read_blocks(page)):
        heading = max(heading for heading in headings if heading[0] < line)[1]
        if heading in before:
            commands, lost = before.pop(heading)
            yield f'before "{heading}"', commands, None
            for name in lost:
                machines[name].lose()
        if system:  # the packages there are the only ones
            text = text.replace("'./varve*.deb'", 'varved')
        else:
            text = text.replace('/usr/share/varve', f'{TOP}/systemd')
        yield f'{PAGE}:{line}', text, answer
    assert not before, f'{PAGE} lacks the sections {list(before)}'
    yield 'at the end', 'check_keys', None


def main(system=None):
    passed = failed = 0
    work = pathlib.Path(os.environ['APART'], 'machines')
    work.mkdir()
    install_stand_ins(work)
    sh(f'''umount -n /usr/local # the machine's own, which may have etcd
        mkdir -p /etc/varve /etc/systemd/system
        mount -n -t tmpfs none /run
        rm -f /etc/hosts
        echo 127.0.0.1 localhost >/etc/hosts
        ip link set lo up
        ip link add hub up type bridge
        ip address add {NETWORK}.1/24 dev hub''')
    machines = {name: Machine(work, name, system) for name in MACHINES}
    shell = Shell(work / 'home')
    try:
        for machine in machines.values():
            machine.boot()
        for machine in machines.values():
            machine.wait_until_booted()
        for place, text, answer in steps(machines, system):
            if wrong := shell.run(text, answer):
                failed = 1
                print(*(f'{name}:\n{machine.log()}' for name, machine in machines.items()))
                print(f'{place}: {wrong}')
                break
            passed += 1
    finally:
        shell.kill()
        for machine in machines.values():
            machine.lose()
    print(f'cluster-guide: {passed} passed, {failed} failed, 0 skipped')
    return failed


if __name__ == '__main__':
    if 'APART' not in os.environ:
        os.execvp('sh', ['sh', APART, 'unshare', '--net', sys.executable, '-B',
                         os.path.abspath(__file__), *sys.argv[1:]])
    sys.exit(main(*sys.argv[1:]))
