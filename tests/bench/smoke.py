#!/usr/bin/python3
"""Runs a benchmark script of this folder with tiny sizes and checks that its table is complete.

Usage: smoke.py BUILD engine|growth|ingest|lmdb|scenarios
"""

import os
import subprocess
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
TINY = {'ROUNDS': '1', 'NUM': '50', 'THREADS': '2', 'SECONDS_EACH': '1',
        'SIZES': '500 1000', 'WRITES': '300', 'READS': '300', 'KEYS': '1000', 'SECONDS_MOST': '1',
        'SECONDS_STEADY': '1', 'MEMTABLE': '64K', 'LENGTH': '30'}
SCENARIOS = ['cache', 'retention', 'retention-8-logs', 'retention-by-range', 'builds', 'purge',
             'queue', 'slow-queue', 'lock-and-update', 'sessions', 'text-log', 'documents',
             'overwrites']
ROWS = {
    'lmdb': [f'{state}, {read}' for state in ('compacted', 'fresh', 'compacted, 4 families')
             for read in ('get', 'seek', 'next')] + ['two threads', 'get', 'seek'],
    'engine': ['fillseq', 'fillrandom', 'fillsync', 'overwrite', 'readrandom', 'readmissing',
               'readseq', 'seekrandom', 'readrandom, compacted', 'readhot, compacted',
               'readseq, compacted',
               'fillsync, 2 threads', 'readrandom, 2 threads', 'readwhilewriting, 2 threads'],
    'growth': ['fillseq', 'filluniquerandom', 'overwrite', 'readrandom',
               'readrandom: bytes from the device', 'readmissing', 'readseq', 'seekrandom',
               'compact, seconds', 'readrandom, compacted',
               'readrandom, compacted: bytes from the device', 'readhot, compacted',
               'readseq, compacted'],
    'ingest': ['load', 'as fast as it goes', 'at a steady rate'],
    'scenarios': SCENARIOS + ['space amplification'] + SCENARIOS + ['processor time'] + SCENARIOS,
}
COLUMNS = {
    'lmdb': ['varve', 'LMDB', 'vs. LMDB'],
    'engine': ['varve', 'varve, crc in software', 'LevelDB', 'RocksDB', 'vs. better peer',
               'the same, crc in software'],
    'growth': ['varve, 500 keys', 'varve, 1000 keys'],
    'ingest': ['operations per second', 'seconds', 'p50 us', 'p99 us', 'p99.9 us', 'longest us',
               'longest pause ms', 'silent seconds', 'write amplification'],
    'scenarios': ['varve, tiered', 'varve, leveled', 'RocksDB', 'tiered/RocksDB',
                  'leveled/RocksDB'],
}


def required_cells(name, row):
    """Returns the cells of a row that must not be empty."""
    if name == 'scenarios' and row[3] == '0':  # RocksDB has flushed nothing, so there is no ratio
        return row[:4]
    return row


def main(build, name):
    done = subprocess.run(['sh', os.path.join(HERE, name + '.sh')], capture_output=True, text=True,
                          env=dict(os.environ, SHOW_BUILD=build, **TINY), check=False)
    print(done.stdout, done.stderr, sep='')
    table = [line[2:-2].split(' | ') for line in done.stdout.splitlines()
             if line.startswith('|')]
    table[2:] = [row for row in table[2:] if len(row) > 1]  # without the rules of later tables
    good = (done.returncode == 0 and len(table) > 2 and table[0][1:] == COLUMNS[name] and
            [row[0] for row in table[2:]] == ROWS[name] and
            all(len(row) == len(table[0]) for row in table[2:]) and
            all(all(required_cells(name, row)) for row in table[2:] if 'threads' not in row[0]) and
            all(row[1] and row[-2] for row in table[2:] if 'threads' in row[0]))
    print('%d passed, %d failed, 0 skipped' % (good, not good))
    return 0 if good else 1


if __name__ == '__main__':
    sys.exit(main(*sys.argv[1:]))
