#!/usr/bin/python3
"""Prints clang's warnings for every source file that a build directory would compile.

Usage: warn.py [--analyze FOLDER] DIRECTORY

The directory must be set up with clang; its options decide which warnings are errors. Only
generated sources are written. Starting clang takes longer than compiling most files, so one process
compiles many sources, each as its own translation unit, with clang's internal -cc1 command. It
generates LLVM IR but no machine code, because some warnings only appear in that phase. Exits 1 if
clang reported an error.

--analyze runs clang's static analyser instead, on the sources in FOLDER. Each finding is an error.
"""

import argparse
import json
import os
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

SOURCES_PER_PROCESS = 16

COMPILE = ['-emit-llvm', '-c', '-o', '-']
# With its defaults the analyser takes a quarter of an hour. The shallow mode follows only calls of
# small functions, and max-nodes limits the paths through one function. Neither depends on time, so
# one version of clang always finds the same.
ANALYZE = ['--analyze', '--analyzer-output', 'text',
           '-Xclang', '-analyzer-config', '-Xclang', 'mode=shallow,max-nodes=5000']


def read_groups(directory):
    """Groups the sources by their compiler arguments: a dictionary from arguments to lists."""
    with open(os.path.join(directory, 'compile_commands.json'), encoding='utf-8') as file:
        commands = json.load(file)
    groups = {}
    for command in commands:
        words = shlex.split(command['command'])
        # A target's private directory contains no header. Its name would put each target in its own
        # group.
        flags = tuple(word for word in words[:words.index('-MD')] if not word.endswith('.p'))
        sources = groups.setdefault(flags, [])
        if command['file'] not in sources:
            sources.append(command['file'])
    return groups


def update_generated(directory, groups):
    """Generated sources lie in the directory. Those of an earlier run may be out of date."""
    generated = {source for sources in groups.values() for source in sources
                 if not source.startswith(('../', '/'))}
    if generated and os.path.exists(os.path.join(directory, 'build.ninja')):
        subprocess.run(['ninja', '-C', directory, '--quiet', *sorted(generated)], check=True)


def inner_command(directory, flags, source):
    """The compiler command that clang runs internally for the source, without the source's name."""
    said = subprocess.run([*flags, '-###', source], cwd=directory, check=True, capture_output=True,
                          text=True).stderr
    words = shlex.split(said.strip().split('\n')[-1])
    if words[1] != '-cc1' or words[-1] != source:
        raise ValueError('not the command of one compilation: ' + ' '.join(words))
    # -disable-free is only right for a process that compiles one file.
    words = [word for word in words[:-1] if word != '-disable-free']
    return ['-emit-llvm-only' if word == '-emit-llvm-bc' else word for word in words]


def check(directory, flags, sources):
    """Compiles the sources and prints clang's messages. True if there was no error."""
    command = inner_command(directory, flags, sources[0])
    done = subprocess.run(command + sources, cwd=directory, check=False, stdout=subprocess.PIPE,
                          stderr=subprocess.STDOUT)
    os.write(sys.stdout.fileno(), done.stdout)
    # The analyser's findings are left as warnings: after an error it would skip the other sources.
    return done.returncode == 0 and not ('--analyze' in flags and done.stdout)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument('--analyze', metavar='FOLDER')
    parser.add_argument('directory')
    arguments = parser.parse_args()
    directory = arguments.directory

    groups = read_groups(directory)
    update_generated(directory, groups)
    if arguments.analyze:
        folder = os.path.realpath(arguments.analyze) + '/'
        groups = {flags: [source for source in sources
                          if os.path.realpath(os.path.join(directory, source)).startswith(folder)]
                  for flags, sources in groups.items()}

    action = ANALYZE if arguments.analyze else COMPILE
    jobs = [(directory, [*flags, *action], sources[i:i + SOURCES_PER_PROCESS])
            for flags, sources in groups.items()
            for i in range(0, len(sources), SOURCES_PER_PROCESS)]
    jobs.sort(key=lambda job: -len(job[2]))
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        verdicts = list(pool.map(lambda job: check(*job), jobs))
    return 0 if verdicts and all(verdicts) else 1


if __name__ == '__main__':
    sys.exit(main())
