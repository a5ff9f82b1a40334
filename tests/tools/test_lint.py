#!/usr/bin/python3
"""Tests that each check of lint.py finds its kind of fault, and finds nothing in a clean tree."""

import os
import shutil
import tempfile
import unittest

import lint

TOP = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

HEADER = '/* format/row.h: rows. */\n#ifndef FORMAT_ROW_H\n#define FORMAT_ROW_H\n\n' \
         'int row_read(int row);\n\n#endif\n'
BODY = '/* Rows, read in order. */\n#include "format/row.h"\n\n#include <string.h>\n\n' \
       '#include "base/buf.h"\n\n' \
       'int row_read(int row)\n{\n    if (row < 0)\n        goto out; /* printf("no"); */\n' \
       '    row++;\nout:\n    return row;\n}\n'
CLEAN = {
    '.clang-format': None,  # None: copied from the repository
    'include/varve/varve.h': '/* varve/varve.h: all of it. */\n#ifndef VARVE_VARVE_H\n'
                             '#define VARVE_VARVE_H\n\n#include <stdint.h>\n\n#endif\n',
    'src/format/meson.build': "format_lib = static_library('format', files('row.c'))\n",
    'src/format/row.h': HEADER,
    'src/format/row.c': BODY,
    'tests/unit/format/meson.build': "foreach name : ['row']\nendforeach\n",
    'tests/unit/format/test_row.c': '/* Rows. */\n#include "format/row.h"\n',
}


class LintTest(unittest.TestCase):
    def setUp(self):
        self.root = tempfile.mkdtemp()
        for path, text in CLEAN.items():
            self.put(path, text)

    def tearDown(self):
        shutil.rmtree(self.root)

    def put(self, path, text):
        path, full = os.path.join(TOP, path), os.path.join(self.root, path)
        os.makedirs(os.path.dirname(full), exist_ok=True)
        if text is None:
            shutil.copy(path, full)
        else:
            with open(full, 'w', encoding='utf-8') as file:
                file.write(text)

    def findings(self, warnings=False):
        return {name for name, found in lint.run_checks(self.root)
                for _, _, _, is_warning in found if is_warning == warnings}

    def assert_found(self, check, path, text):
        """With `text` in `path` this check reports a finding, and no other check does."""
        self.put(path, text)
        self.assertEqual(self.findings(), {check})

    def test_numbers_of_openapi_have_widths(self):
        for schema in ('{type: integer}', '{type: integer, format: int32}', '{type: number}',
                       '{type: integer, format: int32, maximum: 2147483648}',
                       '{items: {type: [integer, string]}}'):
            self.assert_found('widths', 'api/openapi.yaml', f'schemas: [{schema}]\n')
        self.put('api/openapi.yaml', 'a: {type: integer, format: int32, maximum: 60}\n'
                                     'b: {properties: {type: {type: integer, format: int64}}}\n')
        self.assertEqual(self.findings(), set())

    def replace(self, old, new):
        self.assertIn(old, BODY)
        return BODY.replace(old, new)

    def test_call_of_another_file(self):
        self.put('src/engine/meson.build', "files('row.c')\n")
        self.assert_found('calls', 'src/engine/row.c',
                          '/* Rows. */\nvoid row_end(struct row *row)\n{\n'
                          '    row->receiver->deliver(row->receiver, row);\n}\n')

    def test_second_loop_that_waits_for_sockets(self):
        self.put('src/service/meson.build', "files('row.c')\n")
        for call in ('epoll_wait(fd, events, 1, 0)', 'accept4(fd, 0, 0, 0)', 'poll(events, 1, 9)'):
            with self.subTest(call):
                self.assert_found('calls', 'src/service/row.c',
                                  '/* Rows. */\nvoid row_wait(int fd)\n{\n    %s;\n}\n' % call)

    def test_store_is_used_by_the_executor_alone(self):
        self.put('src/service/meson.build', "files('core/transaction.c', 'core/row.c')\n")
        for call in ('write', 'write_async', 'write_async_list', 'put', 'delete', 'get',
                     'get_with', 'iterator_new'):
            text = '/* Rows. */\nvoid row_end(struct row *row)\n{\n    varve_%s(row);\n}\n' % call
            with self.subTest(call=call):
                self.put('src/service/core/transaction.c', text.replace('row_end', 'submit'))
                self.put('src/service/core/row.c', '/* Rows. */\n')
                self.assertEqual(self.findings(), set())
                self.assert_found('calls', 'src/service/core/row.c', text)

    def test_protocols_leave_waiting_to_the_scheduler(self):
        statements = ('shards_hold(row)', 'service_wait_for_barrier(row)', 'service_submit(row)',
                      'mailbox_gather(row)', 'row->has_barrier = true', 'thread_pool_submit(row)',
                      'scheduler_plan(row, SCHEDULER_TO_BARRIER)',
                      'scheduler_plan(row, SCHEDULER_TO_SLOT)')
        folders = ('resp', 'message', 'body', 'scan', 'feed', 'http', 'routes')
        self.put('src/service/meson.build', "files('core/scheduler.c',\n%s)\n"
                 % ',\n'.join(f"  '{folder}/row.c'" for folder in folders))
        cases = [('http', statement) for statement in statements]
        cases += [(folder, statements[0]) for folder in folders]
        for folder, statement in cases:
            text = '/* Rows. */\nvoid row_wait(struct row *row)\n{\n    %s;\n}\n' % statement
            with self.subTest(folder=folder, statement=statement):
                self.put('src/service/core/scheduler.c', text.replace('row_wait', 'scheduler_wait'))
                for each in folders:
                    self.put(f'src/service/{each}/row.c', '/* Rows. */\n')
                self.assertEqual(self.findings(), set())
                self.assert_found('scheduler', f'src/service/{folder}/row.c', text)

    def test_clean_tree(self):
        self.assertEqual(self.findings(), set())
        self.assertEqual(self.findings(warnings=True), set())

    def test_upward_include(self):
        self.assert_found('layers', 'src/format/row.c', self.replace('base/buf.h', 'engine/db.h'))

    def test_include_of_a_layer_for_others(self):
        self.assert_found('layers', 'src/format/row.c', self.replace('base/buf.h', 'client/get.h'))

    def test_include_of_a_layer_for_one_folder(self):
        self.put('src/service/meson.build', "files('http/row.c', 'proxy/row.c')\n")
        for include in ('"client/request.h"', '<curl/curl.h>'):
            self.put('src/service/http/row.c', '/* Rows. */\n')
            self.put('src/service/proxy/row.c', f'/* Rows. */\n#include {include}\n')
            self.assertEqual(self.findings(), set())
            self.assert_found('layers', 'src/service/http/row.c',
                              f'/* Rows. */\n#include {include}\n')

    def test_upward_include_in_unit_test(self):
        self.assert_found('layers', 'tests/unit/format/test_row.c',
                          '/* Rows. */\n#include "service/config/config.h"\n')

    def test_include_without_layer(self):
        self.assert_found('layers', 'src/format/row.c', self.replace('base/buf.h', 'buf.h'))

    def test_system_header_of_another_layer(self):
        for name in ('pthread.h', 'microhttpd.h', 'sys/stat.h', 'fcntl.h', 'b64/cencode.h'):
            self.assert_found('layers', 'src/format/row.c', self.replace('string.h', name))

    def test_public_header_includes(self):
        text = CLEAN['include/varve/varve.h'].replace('stdint.h', 'stdio.h')
        self.assert_found('layers', 'include/varve/varve.h', text)

    def test_commented_include_is_ignored(self):
        self.put('src/format/row.c',
                 self.replace('#include <string.h>', '/*\n#include <pthread.h>\n*/'))
        self.assertEqual(self.findings(), set())

    def put_file(self, stem, uses=None, result='at'):
        """Writes src/STEM.h and src/STEM.c, which includes USES.h. Its code returns `result`."""
        name = os.path.basename(stem)
        self.put(f'src/{stem}.h', HEADER.replace('format/row', stem).replace('row', name)
                 .replace('FORMAT_ROW', stem.replace('/', '_').upper()))
        includes = f'\n#include "{uses}.h"\n' if uses else ''
        self.put(f'src/{stem}.c', f'/* Some. */\n#include "{stem}.h"\n{includes}\n'
                                  f'int {name}_read(int at)\n{{\n    return {result};\n}}\n')

    def test_order_of_files(self):
        for layer in lint.ORDERED_LAYERS:
            folder = lint.FOLDERS[layer][0] + '/' if lint.FOLDERS[layer] else ''
            low, high = f'{layer}/{folder}low', f'{layer}/{folder}high'
            self.put(f'src/{layer}/meson.build',
                     f"files('{folder}low.c', '{folder}high.c')  # '{folder}low.c'\n")
            self.put_file(low)
            self.put_file(high, low, 'low_read(at)')
            self.assertEqual(self.findings(), set())
            self.put_file(low, result='high_read(at)')
            self.assertEqual(self.findings(), {'order'})
            self.put_file(low, high)
            self.assertEqual(self.findings(), {'order'})
            self.put_file(low)

    def test_declaring_a_table_is_no_use_of_it(self):
        self.put('src/programs/meson.build', "files('cli/low.c', 'cli/high.c')\n")
        self.put('src/programs/cli/high.c', '/* Some. */\nconst int sizes[] = {1};\n')
        declared = '/* Some. */\nextern const int counts[], sizes[];\n'
        self.put('src/programs/cli/low.c', declared)
        self.assertEqual(self.findings(), set())
        self.assert_found('order', 'src/programs/cli/low.c', declared + 'const int *at = sizes;\n')

    def test_list_follows_the_folders(self):
        self.put_file('engine/core/low')
        self.put_file('engine/wal/high')
        self.assert_found('order', 'src/engine/meson.build', "files('wal/high.c', 'core/low.c')\n")

    def test_order_of_folders(self):
        self.put('src/programs/meson.build', "files('common/low.c', 'cli/high.c', 'main.c')\n")
        self.put_file('programs/common/low')
        self.put_file('programs/cli/high', 'programs/common/low')
        self.put_file('programs/main', 'programs/cli/high')
        self.assertEqual(self.findings(), set())
        self.put_file('programs/cli/high', 'programs/tool/some')
        self.assertEqual(self.findings(), {'folders'})
        self.put_file('programs/cli/high', 'programs/main')
        self.assertEqual(self.findings(), {'folders', 'order'})

    def test_folders_that_stay_apart(self):
        self.put('src/programs/meson.build', "files('cli/low.c', 'tool/high.c')\n")
        self.put_file('programs/cli/low')
        self.put_file('programs/tool/high', 'programs/cli/low')
        self.assertEqual(self.findings(), {'folders'})

    def test_unknown_folder(self):
        self.put_file('engine/other/some')
        self.assert_found('folders', 'src/engine/meson.build', "files('other/some.c')\n")

    def test_folder_size(self):
        for number in range(lint.FOLDER_FILES_MAX):
            self.put(f'src/engine/core/{number}.txt', 'some\n')
        self.assertEqual(self.findings(), set())
        self.assert_found('folder-size', 'src/engine/core/more.txt', 'some\n')

    def test_whole_struct(self):
        """Only the files that own the struct may access its members."""
        self.put('src/engine/meson.build', "files('core/db.c', 'db.c')\n")
        self.put_file('engine/db', result='db->at')
        self.put_file('engine/core/db')
        self.assertEqual(self.findings(), set())
        self.put_file('engine/core/db', result='db->at')
        self.assertEqual(self.findings(), {'whole-struct'})

    def test_pages(self):
        self.put('src/README.md', 'See [rows](format/row.h#rows), `format/row.c` and row.h.\n')
        self.assertEqual(self.findings(), set())
        for gone in ('`format/line.c`', '[lines](format/line.md)', '`engine/core/row.c`', 'line.c'):
            self.assert_found('pages', 'src/README.md', f'See {gone}.\n')

    def test_links_to_sections(self):
        self.put('config/rows.md', '# Rows\n\n## Back up, and `restore`\n\nSee [above](#rows).\n')
        self.put('src/README.md', 'See [rows](../config/rows.md#back-up-and-restore).\n')
        self.assertEqual(self.findings(), set())
        for gone in ('../config/rows.md#back-up', '#rows'):
            self.assert_found('pages', 'src/README.md', f'See [rows]({gone}).\n')

    def test_mentions_of_guides(self):
        self.put('config/guides/rows.md', '# Rows\n\n## Add a row\n')
        self.put('systemd/row.service', '# See rows.md, or "Add a row" in rows.md.\n')
        self.assertEqual(self.findings(), set())
        for gone in ('lines.md', '_lines.md_', '"Add a line" in rows.md', '“Lines” in rows.md',
                     '\\"Lines\\" in config/guides/rows.md'):
            self.assert_found('pages', 'systemd/row.service', f'# See {gone}.\n')

    def test_own_header_first(self):
        text = self.replace('#include "format/row.h"\n\n#include <string.h>',
                            '#include <string.h>\n\n#include "format/row.h"')
        self.assert_found('own-header', 'src/format/row.c', text)

    def test_guard(self):
        self.assert_found('guards', 'src/format/row.h', HEADER.replace('ROW_H', 'LINE_H'))

    def test_code_outside_the_guard(self):
        self.assert_found('guards', 'src/format/row.h', HEADER + '\nint row_more(int row);\n')

    def test_opening_comment(self):
        self.assert_found('opening', 'src/format/row.c', BODY.split('\n', 1)[1])

    def test_file_size(self):
        self.put('src/format/row.c', BODY + 'int more;\n' * (902 - BODY.count('\n')))
        self.assertEqual(self.findings(warnings=True), {'file-size'})
        self.assert_found('file-size', 'src/format/row.c', BODY + 'int more;\n' * 950)

    def test_comments_do_not_count(self):
        self.put('src/format/row.c', self.replace('    row++;\n', '    /* more */\n' * 950))
        self.assertEqual(self.findings(warnings=True), set())

    def test_nested_ternary(self):
        for value in ('row ? 1 : row > 1 ? 2 : 3', 'row ? abs(row > 1 ? 2 : 3) : 1'):
            self.assert_found('ternary', 'src/format/row.c',
                              self.replace('row++;', f'row = {value};'))
        self.put('src/format/row.c', self.replace('row++;', 'add(row ? 1 : 2, row ? 3 : 4);'))
        self.assertEqual(self.findings(), set())

    def test_function_size(self):
        self.put('src/format/row.c', self.replace('    row++;\n', '    row++;\n' * 65))
        self.assertEqual(self.findings(warnings=True), {'function-size'})
        self.assert_found('function-size', 'src/format/row.c',
                          self.replace('    row++;\n', '    row++;\n' * 90))

    def test_lines(self):
        self.assert_found('lines', 'tests/unit/format/meson.build',
                          CLEAN['tests/unit/format/meson.build'] + '#' * 101 + '\n')
        for bad in ('x = 1 \n', '\tx = 1\n', 'x = 1', 'x = 1\n\n'):
            self.assert_found('lines', 'tests/unit/format/meson.build',
                              CLEAN['tests/unit/format/meson.build'] + bad)

    def test_printing(self):
        for call in ('printf("row");', 'fputs("row", stderr);', 'perror("row");'):
            self.assert_found('calls', 'src/format/row.c', self.replace('row++;', call))

    def test_lock_outside_os(self):
        self.assert_found('calls', 'src/format/row.c',
                          self.replace('row++;', 'pthread_mutex_lock(&lock);'))

    def test_unsafe_call(self):
        self.assert_found('calls', 'src/format/row.c', self.replace('row++;', 'row = atoi("1");'))

    def test_member_call_is_ignored(self):
        self.put('src/format/row.c', self.replace('row++;', 'ops->puts("row");'))
        self.assertEqual(self.findings(), set())

    def test_goto_backward(self):
        self.assert_found('goto', 'src/format/row.c',
                          self.replace('    return row;', '    if (row == 7)\n        goto out;\n'
                                       '    return row;'))

    def test_not_built(self):
        self.assert_found('built', 'tests/unit/format/test_line.c', '/* Lines. */\n')

    def test_commented_build_is_ignored(self):
        self.assert_found('built', 'src/format/meson.build', "# files('row.c')\n")

    def test_words(self):
        for word in ('TO' + 'DO', 'FIX' + 'ME', 'X' * 3, 'a st' + 'ub', 'not imple' + 'mented',
                     'see /ho' + 'me/me/x', 'see "/wo' + 'rk/x"', 'from cra' + 'tes.io'):
            self.assert_found('words', 'src/format/row.c', self.replace('Rows, read', word))

    def test_conflict(self):
        for mark in '<>':
            self.assert_found('words', 'tests/run.sh', 'true\n%s HEAD\n' % (7 * mark))

    def test_similar_words_are_allowed(self):
        self.put('src/format/row.c', self.replace('Rows, read', 'a.XXXXXX, homework, http/work/x'))
        self.assertEqual(self.findings(), set())

    def test_clang_format(self):
        self.assert_found('format', 'src/format/row.c', self.replace('row++;', 'row ++;'))
