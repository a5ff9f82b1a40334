#!/usr/bin/python3
"""Tests that each check of lint.py finds its kind of fault, and finds nothing in a clean tree.

Each test begins with the small tree CLEAN_TREE, and adds or replaces files in it.
"""

import os
import shutil
import tempfile
import unittest

import house_rules
import lint

TOP = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

ROW_H = (
    "/* format/row.h: rows. */\n#ifndef FORMAT_ROW_H\n#define FORMAT_ROW_H\n\n"
    "int row_read(int row);\n\n#endif\n"
)
ROW_C = (
    '/* Rows, read in order. */\n#include "format/row.h"\n\n#include <string.h>\n\n'
    '#include "base/buf.h"\n\n'
    'int row_read(int row)\n{\n    if (row < 0)\n        goto out; /* printf("no"); */\n'
    "    row++;\nout:\n    return row;\n}\n"
)
CLEAN_TREE = {
    "include/varve/varve.h": "/* varve/varve.h: all of it. */\n#ifndef VARVE_VARVE_H\n"
    "#define VARVE_VARVE_H\n\n#include <stdint.h>\n\n#endif\n",
    "src/format/meson.build": "format_lib = static_library('format', files('row.c'))\n",
    "src/format/row.h": ROW_H,
    "src/format/row.c": ROW_C,
    "tests/unit/format/meson.build": "foreach name : ['row']\nendforeach\n",
    "tests/unit/format/test_row.c": '/* Rows. */\n#include "format/row.h"\n',
}
EMPTY_C = "/* Rows. */\n"


def c_file_with(statement, function="row_use"):
    """The text of a C file whose only function has only this statement."""
    return EMPTY_C + "void %s(struct row *row)\n{\n    %s;\n}\n" % (function, statement)


class LintCase(unittest.TestCase):
    def setUp(self):
        self.root = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, self.root)
        shutil.copy(os.path.join(TOP, ".clang-format"), self.root)
        for path, text in CLEAN_TREE.items():
            self.write(path, text)

    def write(self, path, text):
        path = os.path.join(self.root, path)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)

    def edit(self, path, old, new):
        """Writes a file of the clean tree, with one replacement. Earlier edits of it are undone."""
        self.assertIn(old, CLEAN_TREE[path])
        self.write(path, CLEAN_TREE[path].replace(old, new))

    def write_module(self, stem, includes=None, returns="at"):
        """Writes src/STEM.h and src/STEM.c. They have one function, NAME_read, where NAME is the
        last part of `stem`. `includes` is the stem of another module."""
        name = os.path.basename(stem)
        self.write(
            f"src/{stem}.h",
            ROW_H.replace("format/row", stem)
            .replace("row", name)
            .replace("FORMAT_ROW", stem.replace("/", "_").upper()),
        )
        include = f'\n#include "{includes}.h"\n' if includes else ""
        self.write(
            f"src/{stem}.c",
            f'/* Some. */\n#include "{stem}.h"\n{include}\n'
            f"int {name}_read(int at)\n{{\n    return {returns};\n}}\n",
        )

    def checks_with_findings(self, warnings):
        return {
            name
            for name, found in lint.run_checks(self.root)
            for _, _, _, is_warning in found
            if is_warning == warnings
        }

    def assert_lint_passes(self):
        self.assertEqual(self.checks_with_findings(warnings=False), set())

    def assert_lint_fails_only(self, *checks):
        self.assertEqual(self.checks_with_findings(warnings=False), set(checks))

    def assert_lint_warns_only(self, *checks):
        self.assertEqual(self.checks_with_findings(warnings=True), set(checks))

    def assert_no_warning(self):
        self.assert_lint_warns_only()


class CleanTree(LintCase):
    def test_the_clean_tree_has_no_finding_and_no_warning(self):
        self.assert_lint_passes()
        self.assert_no_warning()


class Secrets(LintCase):
    def test_secret_in_an_argument_is_found(self):
        for command in (
            'curl -H "Authorization: Bearer $TOKEN" "$URL"',
            "curl -sSH 'authorization: Bearer varve-...' \"$URL\"",
            'curl "$URL" \\\n  --oauth2-bearer varve-...',
            'curl -f \\\n  -u any:SECRET "$URL"',
            "curl 'https://a.example/raw/k?access_token=SECRET'",
            'wget --header="Authorization: Bearer SECRET" "$URL"',
            'wget --http-password=SECRET "$URL"',
            "git clone https://any:SECRET@a.example/raw/project.git",
            "git -c http.extraHeader='Authorization: Bearer SECRET' pull",
            "bazel build --remote_header=Authorization=SECRET",
            "bazel build --remote_cache=https://any:SECRET@a.example/raw/bazel",
            "rclone copyto --http-headers 'Authorization,Bearer SECRET' varve:a a",
            "tofu init -backend-config=password=SECRET",
            "redis-cli -p 6380 -a SECRET get k",
            "redis-cli --pass SECRET",
            "redis-cli -u rediss://:SECRET@a.example:6380",
            "etcdctl --user root:SECRET get k",
            "newman run c.json --env-var token=SECRET",
            "docker run -e VARVE_CLIENT_TOKEN=SECRET varve",
            "kubectl create secret generic s --from-literal=AWS_SECRET_ACCESS_KEY=SECRET",
            "sudo VARVE_URL=u VARVE_CLIENT_TOKEN=SECRET varve ls",
            'true && tool "$app_token"',
            'tool "$(cat admin.token)"',
            'tool "$(sudo varve token create app --scopes read)"',
            'sudo sh -c "echo $TOKEN > file"',
        ):
            with self.subTest(command):
                self.write("README.md", f"```console\n$ {command}\n```\n")

                self.assert_lint_fails_only("secrets")

    def test_secret_in_a_file_a_pipe_or_the_environment_is_allowed(self):
        for command in (
            'echo "Authorization: Bearer $(cat shop.token)" | curl -H @- "$URL"',
            'curl -H @<(printf \'Authorization: Bearer %s\' "$TOKEN") "$URL"',
            'curl -H @- "$URL" <<END\nAuthorization: Bearer $TOKEN\nEND',
            'varve --token-file /dev/stdin ls <<< "$TOKEN"',
            'REDISCLI_AUTH="$TOKEN" redis-cli -u redis://ada@a.example',
            "export CACHE_URL=rediss://:SECRET@a.example",
            "token=${token:-$(sudo varve token create app --scopes read)}",
            "docker run -e VARVE_CLIENT_TOKEN varve",
            "kubectl create secret generic varve --from-file=secret=secrets/varve",
            "sudo env VARVE_SECRET_FILE=/etc/varve/secret varved",
        ):
            with self.subTest(command):
                self.write("README.md", f"```console\n$ {command}\n```\n")

                self.assert_lint_passes()

    def test_every_kind_of_shipped_file_is_checked(self):
        command = "redis-cli -a SECRET"
        for path, text in (
            ("api/guides/redis.md", f"Run `{command}`.\n"),
            ("config/man/varve.1.scd", command),
            ("config/cluster.sh", command),
            ("systemd/varved.service", "ExecStartPost=" + command),
            ("src/console/clipboard.js", f'const command = "{command}";\n'),
            ("src/format/row.c", c_file_with(f'note("run {command}")')),
        ):
            with self.subTest(path):
                self.write(path, text)

                findings = dict(lint.run_checks(self.root))["secrets"]

                self.assertIn(path, [found for found, *_ in findings])


class Layers(LintCase):
    def test_a_layer_may_not_include_a_higher_one(self):
        self.edit("src/format/row.c", "base/buf.h", "engine/db.h")

        self.assert_lint_fails_only("layers")

    def test_a_higher_layer_may_include_only_the_listed_headers_of_the_engine(self):
        self.write("src/offsite/meson.build", "offsite_sources = files('send.c')\n")
        self.write_module("offsite/send", includes="engine/replica/api")
        self.assert_lint_passes()

        self.write_module("offsite/send", includes="engine/wal/wal")
        self.assert_lint_fails_only("engine-interface")

    def test_a_unit_test_may_not_include_a_layer_above_its_own(self):
        self.write("tests/unit/format/test_row.c", EMPTY_C + '#include "service/config/config.h"\n')

        self.assert_lint_fails_only("layers")

    def test_a_lower_layer_that_is_reserved_for_others_may_not_be_included(self):
        """`client` stands below `format`, but house_rules.USERS does not list `format` for it."""
        self.edit("src/format/row.c", "base/buf.h", "client/get.h")

        self.assert_lint_fails_only("layers")

    def test_of_the_service_only_the_proxy_may_include_curl(self):
        self.write("src/service/meson.build", "files('http/row.c', 'proxy/row.c')\n")
        including = f"{EMPTY_C}#include <curl/curl.h>\n"
        self.write("src/service/http/row.c", EMPTY_C)
        self.write("src/service/proxy/row.c", including)
        self.assert_lint_passes()

        self.write("src/service/http/row.c", including)
        self.assert_lint_fails_only("layers")

    def test_struct_of_the_client_is_private(self):
        self.write("src/shards/meson.build", "files('row.c')\n")
        self.write("src/shards/row.c", f'{EMPTY_C}#include "client/raw_request.h"\n')
        self.assert_lint_passes()

        self.write("src/shards/row.c", f'{EMPTY_C}#include "client/client_impl.h"\n')
        self.assert_lint_fails_only("layers")

    def test_an_include_must_name_its_layer(self):
        self.edit("src/format/row.c", "base/buf.h", "buf.h")

        self.assert_lint_fails_only("layers")

    def test_a_system_header_that_another_layer_wraps_may_not_be_included(self):
        for header in ("pthread.h", "microhttpd.h", "sys/stat.h", "fcntl.h", "b64/cencode.h"):
            with self.subTest(header):
                self.edit("src/format/row.c", "string.h", header)

                self.assert_lint_fails_only("layers")

    def test_a_public_header_may_not_include_stdio(self):
        self.edit("include/varve/varve.h", "stdint.h", "stdio.h")

        self.assert_lint_fails_only("layers")

    def test_a_forbidden_include_within_a_comment_is_ignored(self):
        self.edit("src/format/row.c", "#include <string.h>", "/*\n#include <pthread.h>\n*/")

        self.assert_lint_passes()


class PublicComments(LintCase):
    def declare(self, text):
        self.edit("include/varve/varve.h", "#endif", text + "\n#endif")

    def test_a_function_needs_a_comment_of_its_own_or_of_its_group(self):
        group = "/* Lock and unlock. */\nVARVE_API void lock(void);\nVARVE_API void unlock(void);\n"
        self.declare(group)
        self.assert_lint_passes()

        self.declare(group + "\nVARVE_API void flush(void);\n")
        self.assert_lint_fails_only("public-comments")

    def test_the_cause_of_a_status_must_begin_a_line(self):
        self.declare("/* Locks.\n * VARVE_BUSY: it is locked. */\nVARVE_API int lock(void);\n")
        self.assert_lint_passes()

        self.declare("/* Locks. VARVE_BUSY: it is locked. */\nVARVE_API int lock(void);\n")
        self.assert_lint_fails_only("public-comments")


class OrderWithinALayer(LintCase):
    def test_a_file_may_use_only_those_that_meson_build_lists_before_it(self):
        """That rules out circular calls."""
        for layer in house_rules.ORDERED_LAYERS:
            with self.subTest(layer):
                folder = house_rules.FOLDERS[layer][0] + "/" if house_rules.FOLDERS[layer] else ""
                low, high = f"{layer}/{folder}low", f"{layer}/{folder}high"
                # The name in the comment must not count as a later place in the list.
                self.write(
                    f"src/{layer}/meson.build",
                    f"files('{folder}low.c', '{folder}high.c')  # '{folder}low.c'\n",
                )
                self.write_module(low)
                self.write_module(high, includes=low, returns="low_read(at)")
                self.assert_lint_passes()

                self.write_module(low, returns="high_read(at)")  # a call without an include
                self.assert_lint_fails_only("order")

                self.write_module(low, includes=high)  # an include without a call
                self.assert_lint_fails_only("order")

                self.write_module(low)  # leaves a clean tree for the next layer

    def test_a_table_of_a_later_file_may_be_declared_but_not_used(self):
        self.write("src/programs/meson.build", "files('cli/low.c', 'cli/high.c')\n")
        self.write("src/programs/cli/high.c", EMPTY_C + "const int sizes[] = {1};\n")
        declaration = EMPTY_C + "extern const int counts[], sizes[];\n"

        self.write("src/programs/cli/low.c", declaration)
        self.assert_lint_passes()

        self.write("src/programs/cli/low.c", declaration + "const int *at = sizes;\n")
        self.assert_lint_fails_only("order")

    def test_assertions_and_static_functions_with_attributes_are_not_exports(self):
        self.write("src/programs/meson.build", "files('cli/low.c', 'cli/high.c')\n")
        self.write("src/programs/cli/low.c", EMPTY_C + "static_assert(sizeof(quit));\n")

        self.write(
            "src/programs/cli/high.c",
            EMPTY_C + "static_assert(1);\nvoid run(void)\n{\n}\n\n"
            "[[noreturn]] static void quit(void)\n{\n}\n",
        )

        self.assert_lint_passes()

    def test_meson_build_must_list_the_files_in_the_order_of_their_folders(self):
        """In house_rules.FOLDERS, the engine's `core` stands before `wal`."""
        self.write_module("engine/core/low")
        self.write_module("engine/wal/high")

        self.write("src/engine/meson.build", "files('wal/high.c', 'core/low.c')\n")

        self.assert_lint_fails_only("order")

    def test_a_folder_may_include_only_earlier_folders(self):
        """The order in `programs` is common, cli, tool, and then the files outside of folders."""
        self.write("src/programs/meson.build", "files('common/low.c', 'cli/high.c', 'main.c')\n")
        self.write_module("programs/common/low")
        self.write_module("programs/cli/high", includes="programs/common/low")
        self.write_module("programs/main", includes="programs/cli/high")
        self.assert_lint_passes()

        self.write_module("programs/cli/high", includes="programs/tool/some")
        self.assert_lint_fails_only("folders")

        # main.c also stands later in meson.build, so this breaks the order of the files too.
        self.write_module("programs/cli/high", includes="programs/main")
        self.assert_lint_fails_only("folders", "order")

    def test_a_folder_may_not_include_an_earlier_one_that_it_must_stay_apart_from(self):
        """`cli` stands before `tool`, but house_rules.APART separates them."""
        self.write("src/programs/meson.build", "files('cli/low.c', 'tool/high.c')\n")
        self.write_module("programs/cli/low")

        self.write_module("programs/tool/high", includes="programs/cli/low")

        self.assert_lint_fails_only("folders")

    def test_a_new_folder_needs_a_place_in_the_order(self):
        self.write_module("engine/other/some")
        self.write("src/engine/meson.build", "files('other/some.c')\n")

        self.assert_lint_fails_only("folders")

    def test_only_the_owners_of_the_whole_store_may_access_its_members(self):
        """WHOLE_STRUCTS names engine/db.c as an owner. A namesake in a folder is none."""
        self.write("src/engine/meson.build", "files('core/db.c', 'db.c')\n")
        self.write_module("engine/db", returns="db->at")
        self.write_module("engine/core/db")
        self.assert_lint_passes()

        self.write_module("engine/core/db", returns="db->at")
        self.assert_lint_fails_only("whole-struct")


class Calls(LintCase):
    def test_a_library_may_not_print(self):
        for call in ('printf("row");', 'fputs("row", stderr);', 'perror("row");'):
            with self.subTest(call):
                self.edit("src/format/row.c", "row++;", call)

                self.assert_lint_fails_only("calls")

    def test_a_member_with_the_name_of_a_forbidden_function_may_be_called(self):
        self.edit("src/format/row.c", "row++;", 'ops->puts("row");')

        self.assert_lint_passes()

    def test_locks_of_pthread_may_not_be_taken_outside_the_layer_os(self):
        self.edit("src/format/row.c", "row++;", "pthread_mutex_lock(&lock);")

        self.assert_lint_fails_only("calls")

    def test_an_unsafe_function_may_not_be_called(self):
        self.edit("src/format/row.c", "row++;", 'row = atoi("1");')

        self.assert_lint_fails_only("calls")

    def test_a_new_file_of_the_engine_may_not_deliver_a_write_request(self):
        """house_rules.OWNED_CALLS reserves that for write/write_request.c."""
        self.write("src/engine/meson.build", "files('row.c')\n")

        self.write("src/engine/row.c", c_file_with("row->receiver->deliver(row->receiver, row)"))

        self.assert_lint_fails_only("calls")

    def test_a_new_file_of_the_service_may_not_wait_for_sockets(self):
        """Only the event loop does. poll counts as waiting unless its timeout is 0."""
        self.write("src/service/meson.build", "files('row.c')\n")

        for call in ("epoll_wait(fd, events, 1, 0)", "accept4(fd, 0, 0, 0)", "poll(events, 1, 9)"):
            with self.subTest(call):
                self.write("src/service/row.c", c_file_with(call))

                self.assert_lint_fails_only("calls")

    def test_of_the_service_only_transaction_c_may_read_and_write_the_store(self):
        self.write(
            "src/service/meson.build", "files('transaction/transaction.c', 'transaction/row.c')\n"
        )

        for name in (
            "write",
            "write_async",
            "write_async_list",
            "put",
            "delete",
            "get",
            "get_with",
            "iterator_new",
        ):
            call = f"varve_{name}(row)"
            with self.subTest(call):
                self.write(
                    "src/service/transaction/transaction.c", c_file_with(call, function="submit")
                )
                self.write("src/service/transaction/row.c", EMPTY_C)
                self.assert_lint_passes()

                self.write("src/service/transaction/row.c", c_file_with(call))
                self.assert_lint_fails_only("calls")

    def test_the_scheduler_may_make_a_request_wait_but_no_folder_of_a_protocol(self):
        ways_to_wait = (
            "shards_hold(row)",
            "service_wait_for_slot(row)",
            "service_wait_for_barrier(row)",
            "service_submit(row)",
            "mailbox_gather(row)",
            "row->has_barrier = true",
            "thread_pool_submit(row)",
            "scheduler_plan(row, SCHEDULER_TO_BARRIER)",
            "scheduler_plan(row, SCHEDULER_TO_SLOT)",
        )
        folders = ("resp", "message", "body", "scan", "feed", "http", "routes")
        each_way_in_one_folder = [("http", statement) for statement in ways_to_wait]
        one_way_in_each_folder = [(folder, "shards_hold(row)") for folder in folders]
        self.write(
            "src/service/meson.build",
            "files('scheduler/scheduler.c',\n%s)\n"
            % ",\n".join(f"  '{folder}/row.c'" for folder in folders),
        )

        for folder, statement in each_way_in_one_folder + one_way_in_each_folder:
            with self.subTest(folder=folder, statement=statement):
                self.write(
                    "src/service/scheduler/scheduler.c",
                    c_file_with(statement, function="scheduler_wait"),
                )
                for each in folders:
                    self.write(f"src/service/{each}/row.c", EMPTY_C)
                self.assert_lint_passes()

                self.write(f"src/service/{folder}/row.c", c_file_with(statement))
                self.assert_lint_fails_only("scheduler")


class RequestPath(LintCase):
    def setUp(self):
        super().setUp()
        self.write("src/service/meson.build", "files('routes/kv.c', 'routes/tokens.c')\n")
        self.write("src/service/routes/kv.c", EMPTY_C)
        self.write("src/service/routes/tokens.c", EMPTY_C)

    def write_header(self, name, includes):
        guard = name.replace("/", "_").replace(".", "_").upper()
        self.write(
            f"src/{name}",
            f'{EMPTY_C}#ifndef {guard}\n#define {guard}\n\n#include "{includes}"\n\n#endif\n',
        )

    def test_the_route_of_a_key_may_not_include_the_cluster_but_other_routes_may(self):
        for header in ("cluster/cluster.h", "shards/shards.h"):
            with self.subTest(header=header):
                self.write("src/service/routes/kv.c", EMPTY_C)
                self.write("src/service/routes/tokens.c", f'{EMPTY_C}#include "{header}"\n')
                self.assert_lint_passes()

                self.write("src/service/routes/kv.c", f'{EMPTY_C}#include "{header}"\n')
                self.assert_lint_fails_only("request-path")

    def test_it_may_not_reach_the_cluster_through_other_headers(self):
        self.write("src/service/routes/kv.c", f'{EMPTY_C}#include "service/state/service.h"\n')
        self.write_header("service/state/service.h", includes="service/config/settings.h")
        self.write_header("service/config/settings.h", includes="cluster/common/types.h")
        self.assert_lint_passes()

        self.write_header("service/config/settings.h", includes="cluster/cluster.h")
        self.assert_lint_fails_only("request-path")

    def test_it_may_not_take_the_cluster_from_the_service(self):
        for member in ("cluster", "shards"):
            with self.subTest(member=member):
                self.write("src/service/routes/kv.c", c_file_with(f"use(row->service->{member})"))
                self.assert_lint_fails_only("request-path")


class FormOfAFile(LintCase):
    def test_two_files_may_not_define_structs_with_the_same_tag(self):
        definition = "struct row {\n    int at;\n};\n\n"
        self.edit("src/format/row.h", "int row_read", definition + "int row_read")
        self.assert_lint_passes()

        self.edit("src/format/row.c", "int row_read", definition + "int row_read")
        self.assert_lint_fails_only("tags")

    def test_a_file_must_include_its_own_header_first(self):
        self.edit(
            "src/format/row.c",
            '#include "format/row.h"\n\n#include <string.h>',
            '#include <string.h>\n\n#include "format/row.h"',
        )

        self.assert_lint_fails_only("own-header")

    def test_an_include_guard_must_be_named_after_its_header(self):
        self.edit("src/format/row.h", "ROW_H", "LINE_H")

        self.assert_lint_fails_only("guards")

    def test_no_code_may_follow_the_include_guard(self):
        self.edit("src/format/row.h", "#endif\n", "#endif\n\nint row_more(int row);\n")

        self.assert_lint_fails_only("guards")

    def test_a_file_must_open_with_a_comment(self):
        self.edit("src/format/row.c", "/* Rows, read in order. */\n", "")

        self.assert_lint_fails_only("opening")

    def test_long_lines_tabs_and_wrong_white_space_at_an_end_are_found(self):
        path = "tests/unit/format/meson.build"
        endings = {
            "a line that is too long": "#" * (house_rules.COLUMNS_MAX + 1) + "\n",
            "a space at the end of a line": "x = 1 \n",
            "a tab": "\tx = 1\n",
            "no last line break": "x = 1",
            "an empty last line": "x = 1\n\n",
        }

        for fault, ending in endings.items():
            with self.subTest(fault):
                self.write(path, CLEAN_TREE[path] + ending)

                self.assert_lint_fails_only("lines")

    def test_code_that_clang_format_would_change_is_found(self):
        self.edit("src/format/row.c", "row++;", "row ++;")

        self.assert_lint_fails_only("format")

    def test_a_ternary_may_not_stand_within_another(self):
        for value in ("row ? 1 : row > 1 ? 2 : 3", "row ? abs(row > 1 ? 2 : 3) : 1"):
            with self.subTest(value):
                self.edit("src/format/row.c", "row++;", f"row = {value};")

                self.assert_lint_fails_only("ternary")

    def test_two_ternaries_may_stand_side_by_side(self):
        self.edit("src/format/row.c", "row++;", "add(row ? 1 : 2, row ? 3 : 4);")

        self.assert_lint_passes()

    def test_a_goto_may_not_jump_back(self):
        self.edit("src/format/row.c", "out:\n", "out:\n    if (row == 7)\n        goto out;\n")

        self.assert_lint_fails_only("goto")

    def test_a_file_that_no_meson_build_lists_is_found(self):
        self.write("tests/unit/format/test_line.c", EMPTY_C)

        self.assert_lint_fails_only("built")

    def test_a_name_in_a_comment_of_meson_build_does_not_list_a_file(self):
        self.write("src/format/meson.build", "# files('row.c')\n")

        self.assert_lint_fails_only("built")


class Sizes(LintCase):
    def test_a_folder_fails_with_one_file_more_than_the_limit(self):
        for number in range(house_rules.FOLDER_FILES_MAX):
            self.write(f"src/engine/core/{number}.txt", "some\n")
        self.assert_lint_passes()

        self.write("src/engine/core/more.txt", "some\n")
        self.assert_lint_fails_only("folder-size")

    def test_a_file_gets_a_warning_above_900_lines_and_fails_above_950(self):
        lines_of_code = ROW_C.count("\n") - 1  # the opening comment does not count

        self.write("src/format/row.c", ROW_C + "int more;\n" * (901 - lines_of_code))
        self.assert_lint_warns_only("file-size")

        self.write("src/format/row.c", ROW_C + "int more;\n" * (951 - lines_of_code))
        self.assert_lint_fails_only("file-size")

    def test_a_function_gets_a_warning_above_70_lines_and_fails_above_90(self):
        other_lines = 6  # the two braces, `if`, `goto`, the label and `return`

        self.edit("src/format/row.c", "    row++;\n", "    row++;\n" * (71 - other_lines))
        self.assert_lint_warns_only("function-size")

        self.edit("src/format/row.c", "    row++;\n", "    row++;\n" * (91 - other_lines))
        self.assert_lint_fails_only("function-size")

    def test_comments_make_neither_a_function_nor_a_file_too_long(self):
        self.edit(
            "src/format/row.c", "    row++;\n", "    /* more */\n" * house_rules.FILE_LINES_MAX
        )

        self.assert_no_warning()
        self.assert_lint_passes()


class Texts(LintCase):
    def test_marks_of_open_work_paths_of_one_machine_and_registries_are_found(self):
        """The words are written in pieces, because the lint reads this file too."""
        for words in (
            "TO" + "DO",
            "FIX" + "ME",
            "X" * 3,
            "a st" + "ub",
            "not imple" + "mented",
            "see /ho" + "me/me/x",
            'see "/wo' + 'rk/x"',
            "from cra" + "tes.io",
        ):
            with self.subTest(words):
                self.edit("src/format/row.c", "Rows, read", words)

                self.assert_lint_fails_only("words")

    def test_words_that_only_contain_a_forbidden_one_are_allowed(self):
        self.edit("src/format/row.c", "Rows, read", "a.XXXXXX, homework, http/work/x")

        self.assert_lint_passes()

    def test_the_marker_of_a_merge_conflict_is_found(self):
        for marker in ("<<<<<<< HEAD", ">>>>>>> HEAD"):
            with self.subTest(marker):
                self.write("tests/run.sh", f"true\n{marker}\n")

                self.assert_lint_fails_only("words")

    def test_a_page_may_name_and_link_only_files_that_exist(self):
        self.write("src/README.md", "See [rows](format/row.h#rows), `format/row.c` and row.h.\n")
        self.assert_lint_passes()

        for gone in ("`format/line.c`", "[lines](format/line.md)", "`engine/core/row.c`", "line.c"):
            with self.subTest(gone):
                self.write("src/README.md", f"See {gone}.\n")
                self.assert_lint_fails_only("pages")

    def test_a_code_block_that_was_filled_like_a_paragraph_is_found(self):
        self.write("src/README.md", "```console\n$ make\n$ make install\n```\n")
        self.assert_lint_passes()

        self.write("src/README.md", "```console\n$ make $ make install ```\n")
        self.assert_lint_fails_only("pages")

    def test_a_comment_may_name_only_files_and_sections_that_exist(self):
        self.write("src/format/README.md", "# format\n\n## Rows\n\n**Columns** are not stored.\n")
        opening = "Rows, read in order."
        self.edit("src/format/row.c", opening, 'See row.h, and "Rows" in README.md.')
        self.assert_lint_passes()
        self.edit("src/format/row.c", opening, 'See "Columns" in format/README.md.')
        self.assert_lint_passes()

        for gone in ("line.h", '"Lines" in README.md', '"Rows" in engine/README.md'):
            with self.subTest(gone):
                self.edit("src/format/row.c", opening, f"See {gone}.")
                self.assert_lint_fails_only("pages")

    def test_a_link_may_lead_only_to_a_section_that_its_page_has(self):
        self.write("config/rows.md", "# Rows\n\n## Back up, and `restore`\n\nSee [above](#rows).\n")
        self.write("src/README.md", "See [rows](../config/rows.md#back-up-and-restore).\n")
        self.assert_lint_passes()

        for fault, target in {
            "only a part of the heading": "../config/rows.md#back-up",
            "the heading of another page": "#rows",
        }.items():
            with self.subTest(fault):
                self.write("src/README.md", f"See [rows]({target}).\n")
                self.assert_lint_fails_only("pages")

    def test_a_comment_may_mention_only_guides_and_sections_that_exist(self):
        self.write("config/guides/rows.md", "# Rows\n\n## Add a row\n")
        self.write("config/guides/lost-rows.md", "# Lost rows\n")
        self.write("systemd/row.service", '# See lost-rows.md, or "Add a row" in rows.md.\n')
        self.assert_lint_passes()

        for gone in (
            "lines.md",
            "_lines.md_",
            '"Add a line" in rows.md',
            "“Lines” in rows.md",
            '"Add a row" in lost-rows.md',
            '\\"Lines\\" in config/guides/rows.md',
        ):
            with self.subTest(gone):
                self.write("systemd/row.service", f"# See {gone}.\n")
                self.assert_lint_fails_only("pages")


class NumbersInOpenApi(LintCase):
    def test_a_number_without_a_format_that_holds_all_its_values_is_found(self):
        """A generated client would take 32 bits, which a revision exceeds after the first crash."""
        schemas = {
            "an integer without a format": "{type: integer}",
            "int32 without a maximum": "{type: integer, format: int32}",
            "a fraction without a format": "{type: number}",
            "int32 with a maximum of 2^31": "{type: integer, format: int32, maximum: 2147483648}",
            "an integer among other types": "{items: {type: [integer, string]}}",
        }

        for fault, schema in schemas.items():
            with self.subTest(fault):
                self.write("api/openapi.yaml", f"schemas: [{schema}]\n")

                self.assert_lint_fails_only("widths")

    def test_int32_with_a_small_maximum_and_int64_are_allowed(self):
        """The second schema also has a property called "type", which must not confuse the check."""
        self.write(
            "api/openapi.yaml",
            "a: {type: integer, format: int32, maximum: 60}\n"
            "b: {properties: {type: {type: integer, format: int64}}}\n",
        )

        self.assert_lint_passes()
