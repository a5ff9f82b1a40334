"""The programs read stores and backups of formats 1 and 2, and keep the format of later ones.

The servers of f177eab3 (format 1) and 205de84d (format 2) wrote data/format-N/served, which was
killed, and served-backup. data/format-2/node is from a cluster of three nodes that was stopped
cleanly. expected.json.gz has the export of each. Never change these files.
"""

import contextlib
import json
import pathlib
import re
import shutil
import struct
import subprocess
from collections.abc import Iterator

import pytest

from cluster import LONG_TIMEOUTS, Site
from harness import Daemon, clean_env, varved_path
from test_released import DATA, export, read_packed, run_program

pytestmark = pytest.mark.quick

old_formats = pytest.mark.parametrize("folder", ["format-1", "format-2"])
Content = dict[str, tuple[str, int, int]]


@pytest.fixture
def daemon() -> Iterator[Daemon]:
    server = Daemon()
    yield server
    server.remove()


@pytest.fixture
def site() -> Iterator[Site]:
    with contextlib.closing(Site()) as opened:
        yield opened


def content_of(lines: str) -> Content:
    """Reduces an export to the value, the revision, and the expiry in ms of each key."""
    return {
        item["key"]: (
            item["value"],
            item["revision"],
            item.get("expires_at_ms", item.get("expires_at", 0) * 1000),
        )
        for item in map(json.loads, lines.splitlines()[:-1])
    }


def assert_has_content(lines: str, folder: str, name: str, has_revisions: bool = True) -> None:
    """All expiries shift alike if this machine's clock is behind the one that wrote them."""
    found = content_of(lines)
    expected = content_of(read_packed(DATA / folder / "expected.json.gz")[name])
    assert found.keys() == expected.keys()
    shifts = set()
    for key, (value, revision, expiry_ms) in expected.items():
        assert found[key][0] == value, key
        assert found[key][1] == revision or not has_revisions, key
        assert (found[key][2] == 0) == (expiry_ms == 0), key
        if expiry_ms != 0:
            shifts.add(expiry_ms - found[key][2])
    assert len(shifts) == 1
    assert shifts.pop() >= 0


def copy(name: str, target: pathlib.Path | str) -> pathlib.Path:
    return pathlib.Path(shutil.copytree(DATA / name, target))


def files_of(folder: pathlib.Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.name != "LOCK"}


def format_of(store: pathlib.Path | str) -> int:
    """The version follows the first 8 bytes of the manifest."""
    (manifest,) = pathlib.Path(store).glob("manifest-*")
    return struct.unpack_from("<8xI", manifest.read_bytes())[0]


def error_of(name: str, *args: object) -> str:
    """Runs a program that must fail, and returns its message."""
    program = pathlib.Path(varved_path()).with_name(name)
    done = subprocess.run(
        [program, *map(str, args)], env=clean_env(), capture_output=True, text=True, check=False
    )
    assert done.returncode != 0, done.stdout
    return done.stderr


@old_formats
def test_server_opens_killed_store(daemon: Daemon, folder: str) -> None:
    copy(f"{folder}/served", daemon.data_dir)

    assert_has_content(export(daemon.start()), folder, "store")

    assert daemon.request("POST", "/admin/compact?wait=true").status == 200
    assert_has_content(export(daemon), folder, "store")


@old_formats
def test_reading_tools_change_nothing(tmp_path: pathlib.Path, folder: str) -> None:
    store = copy(f"{folder}/served", tmp_path / "store")
    backup = copy(f"{folder}/served-backup", tmp_path / "backup")

    run_program("varve-tool", "verify", "--deep", store)
    assert "nothing to repair" in run_program("varve-tool", "repair", store)
    run_program("varve-tool", "verify", backup)
    run_program("varve-tool", "drill", backup)
    assert "this is a backup" in error_of("varve", "--url", backup, "count")

    assert files_of(store) == files_of(DATA / folder / "served")
    assert files_of(backup) == files_of(DATA / folder / "served-backup")


@old_formats
def test_dump_shows_every_key(folder: str, tmp_path: pathlib.Path) -> None:
    store = copy(f"{folder}/served", tmp_path / "store")

    dumped = set()
    for path in [*store.glob("*.sst"), *store.glob("*.wal"), *store.glob("manifest-*")]:
        for line in map(json.loads, run_program("varve-tool", "dump", "--json", path).splitlines()):
            dumped.add((line.get("key"), line.get("value"), line.get("revision")))

    expected = content_of(read_packed(DATA / folder / "expected.json.gz")["store"])
    assert {(key, value, revision) for key, (value, revision, _) in expected.items()} <= dumped


@old_formats
def test_backup_is_restored(tmp_path: pathlib.Path, folder: str) -> None:
    backup = copy(f"{folder}/served-backup", tmp_path / "backup")

    run_program("varve-tool", "restore", backup, tmp_path / "store")

    lines = run_program("varve", "--url", tmp_path / "store", "export")
    assert_has_content(lines, folder, "backup")


@old_formats
def test_undo_reads_backup(daemon: Daemon, tmp_path: pathlib.Path, folder: str) -> None:
    backup = copy(f"{folder}/served-backup", tmp_path / "backup")
    undo = ["--url", daemon.start().url, "backup", "undo", backup, "--all", "--yes"]
    (history,) = re.findall(r"--history (\w+)", error_of("varve", *undo))

    run_program("varve", *undo, "--history", history)

    assert_has_content(export(daemon), folder, "backup", has_revisions=False)


@old_formats
def test_repair_without_manifest_keeps_content(tmp_path: pathlib.Path, folder: str) -> None:
    store = copy(f"{folder}/served", tmp_path / "store")
    (store / "manifest-000001").unlink()

    report = run_program("varve-tool", "repair", store)

    assert "LIVE: damaged" not in report
    assert_has_content(run_program("varve", "--url", store, "export"), folder, "store")


def test_node_of_format_2_moves_by_leaving_its_cluster(daemon: Daemon) -> None:
    """Until it leaves, the store must stay usable for the old build."""
    store = copy("format-2/node", daemon.data_dir)
    advice = "run varve-tool cluster leave"
    assert advice in error_of("varve-tool", "cluster", "position", store)
    assert advice in error_of("varve-tool", "backup", store, daemon.dir + "/backup")
    run_program("varve-tool", "verify", "--deep", store)
    assert files_of(store) == files_of(DATA / "format-2/node")

    run_program("varve-tool", "cluster", "leave", store)

    assert_has_content(export(daemon.start()), "format-2", "node")


@pytest.mark.full_only
def test_store_of_format_2_node_founds_new_cluster(site: Site) -> None:
    group = site.group("test", 2, **LONG_TIMEOUTS)
    founder, joiner = group.nodes
    store = copy("format-2/node", founder.data_dir)
    founder.start(wait=False).until(lambda: "varve-tool cluster leave" in founder.log_tail())
    founder.kill()
    assert files_of(store) == files_of(DATA / "format-2/node")

    run_program("varve-tool", "cluster", "leave", store)
    group.start()

    assert_has_content(export(joiner, "?group=test"), "format-2", "node")


@pytest.mark.parametrize("version", [3, 4])
def test_tools_keep_format(tmp_path: pathlib.Path, version: int) -> None:
    store = copy(f"format-{version}/killed", tmp_path / "store")

    run_program("varve", "--url", store, "put", "key", "value")
    run_program("varve-tool", "backup", store, tmp_path / "backup")
    run_program("varve-tool", "restore", tmp_path / "backup", tmp_path / "restored")

    assert {format_of(tmp_path / name) for name in ("store", "backup", "restored")} == {version}


@pytest.mark.parametrize("name", ["bucket", "sharded"])
def test_bucket_of_format_3_is_restored_as_format_3(tmp_path: pathlib.Path, name: str) -> None:
    bucket = copy(f"release-0.7.0/{name}", tmp_path / "bucket")

    run_program("varve-tool", "restore", bucket, tmp_path / "store")

    assert format_of(tmp_path / "store") == 3


def test_single_server_raises_format(daemon: Daemon) -> None:
    copy("format-3/closed", daemon.data_dir)

    newest = daemon.start().request("GET", "/version").json()["format_version"]

    assert format_of(daemon.data_dir) == newest
