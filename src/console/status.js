// Status: /health, and the differences between samples of /metrics.

import { json, may, now, request, session } from "./api.js";
import { SLOTS, STATES, drawHeadline, findTroubles } from "./status_headline.js";
import { drawLayers } from "./level_chart.js";
import { address, consoleLink, el, fill, report, rest, row, svg, table, update } from "./dom.js";
import { duration, fromPercent, latency, number, plural, showKey, size } from "./format.js";

const WINDOW_S = 300;
const SILENT_MS = 10000;

// They outlive a visit to another screen.
let samples = [];

// Maps each series, with its labels, to its value.
function readMetrics(text) {
  const series = [...text.matchAll(/^(?:varve_)?(\w.*) (\S+)$/gm)];
  return Object.fromEntries(series.map(([, name, value]) => [name, Number(value)]));
}

// Only requests for data count, so the console does not measure its own polling.
function addSample(m) {
  const sample = {
    time: performance.now() / 1000,
    start: m.process_start_time_seconds,
    free: m.disk_free_bytes,
    requests: m.commands_total,
    errors: 0,
    buckets: new Map(),
  };
  for (const [name, count] of Object.entries(m)) {
    const [, code, le] = name.match(/route="\/(?:kv|raw)\/.*code="(\w+)"(?:,le="(.*)")?/) ?? [];
    if (le) sample.buckets.set(le, (sample.buckets.get(le) ?? 0) + count);
    if (le !== "+Inf") continue;
    sample.requests += count;
    if (code >= 500) sample.errors += count;
  }
  const stays = (old) => old.start === sample.start && old.time > sample.time - WINDOW_S;
  samples = [...samples.filter(stays), sample];
}

// Interpolates within a bucket, as Prometheus does. NaN without requests.
function quantile(share, from, to) {
  const upTo = (le) => to.buckets.get(le) - (from.buckets.get(le) ?? 0);
  const rank = share * upTo("+Inf");
  let bound = 0;
  let count = 0;
  for (const le of rank ? to.buckets.keys() : []) {
    if (le === "+Inf") return bound;
    if (upTo(le) >= rank) return bound + ((le - bound) * (rank - count)) / (upTo(le) - count);
    bound = Number(le);
    count = upTo(le);
  }
  return NaN;
}

function drawTraffic() {
  const last = samples.at(-1);
  const atStart = { time: last.time - Math.max(now() - last.start, 1), requests: 0, errors: 0 };
  const first = samples.length > 1 ? samples[0] : { ...atStart, buckets: new Map() };
  const tile = (name, measure, format) => {
    const value = measure(first, last);
    const steps = samples.slice(1).map((sample, at) => measure(samples[at], sample) || 0);
    if (steps.length < 2) steps.push(value || 0, value || 0);
    const top = Math.max(...steps) || 1;
    const line = steps.map((step, at) => `${at} ${30 - (26 * step) / top}`).join("L");
    const viewBox = `0 0 ${steps.length - 1} 36`;
    const chart = svg(
      "svg",
      { viewBox, preserveAspectRatio: "none" },
      svg("path", { d: `M${line}h9V40H-9V30` }),
    );
    const isUnknown = value === undefined || Number.isNaN(value);
    return el("div.tile", el("small", name), el("b", isUnknown ? "–" : format(value)), chart);
  };
  const rate = (from, to) => (to.requests - from.requests) / (to.time - from.time);
  return card(
    "Traffic",
    `over the last ${duration(last.time - first.time)}`,
    el(
      "div.tiles",
      tile("Requests per second", rate, number),
      tile("Server errors", (from, to) => to.errors - from.errors, number),
      tile("HTTP latency, p50", (from, to) => quantile(0.5, from, to), latency),
      tile("HTTP latency, p99", (from, to) => quantile(0.99, from, to), latency),
    ),
  );
}

const card = (title, note, ...body) =>
  el("section.card", el("h2", el("b", title), el("small", note)), ...body);

const badge = (tone, text) => el("span.badge." + tone, text);

// Each pair is [name, value], or false to leave it out.
function facts(...pairs) {
  const items = pairs.filter(Boolean).flatMap(([name, value]) => [el("dt", name), el("dd", value)]);
  return el("dl", items);
}

// Parts are [class, share of the whole].
function gauge(...parts) {
  const bars = parts.map(([kind, share]) => {
    const bar = el("i." + kind);
    bar.style.width = `${100 * share}%`;
    return bar;
  });
  return el("div.gauge", bars);
}

// By the slower half of the samples, so that one large file is not taken for a trend.
function timeUntilFull({ status }) {
  const first = samples[0];
  const middle = samples[samples.length >> 1];
  const last = samples.at(-1);
  if (status === "no_space" || last.free === 0) return badge("bad", "now");
  if (last.time - first.time < 60 || middle === last) return "measuring…";
  const rate = (from, to) => Math.max(from.free - to.free, 0) / (to.time - from.time);
  const seconds = last.free / Math.min(rate(first, middle), rate(middle, last));
  if (seconds === Infinity) return "no steady growth";
  if (seconds > 365 * 86400) return "in over a year";
  return seconds < 86400 ? badge("warn", `in ${duration(seconds)}`) : `in ${duration(seconds)}`;
}

function drawDisk(m, health) {
  const used = m.table_bytes + m.wal_live_bytes + m.wal_spare_bytes + m.changes_kept_bytes;
  const free = m.disk_free_bytes;
  const whole = m.disk_size_bytes;
  const ago = (time) => (time ? `${duration(Math.max(now() - time, 0))} ago` : "none");
  return card(
    "Disk",
    size(whole),
    gauge(["own", used / whole], ["other", (whole - free - used) / whole]),
    facts(
      ["This store", size(used)],
      ["Table files", size(m.table_bytes)],
      ["Live data in tables", `about ${size(m.live_bytes_estimate)}`],
      ["Free", free < whole / 10 ? badge("warn", size(free)) : size(free)],
      ["Full at this rate", timeUntilFull(health)],
      ["Last backup", ago(m.last_backup_timestamp_seconds)],
      ["Offsite backup", ago(m.offsite_backup_timestamp_seconds)],
    ),
  );
}

function drawWrites(m, { status }) {
  if (status === "stalled") return badge("bad", "stalled");
  if (status === "no_space" || (status === "ok" && m.cluster_puts_refused)) {
    return badge("bad", "only deletes work");
  }
  if (["cut_off", "failed", "read_only", "recovering"].includes(status)) {
    return badge("bad", "rejected");
  }
  const stall = ["slowed", "stopped"].find((state) => m[`write_stall{state="${state}"}`]);
  return stall ? badge("warn", stall) : "accepted";
}

const CENTURY_S = 100 * 365 * 86400;

function drawWork(m, health) {
  // Those that follow from a cluster's secret end in the year 9999.
  const expiries = Object.keys(m).filter((name) => name.startsWith("tls_certificate_expiry"));
  const left = Math.min(...expiries.map((name) => m[name])) - now();
  const expiry = left > 0 ? `expires in ${duration(left)}` : "has expired";
  return card(
    "Work",
    m.compactions_running > 0 && "compacting",
    facts(
      ["Writes", drawWrites(m, health)],
      ["Write stalls", number(m.stalls_total)],
      ["Compaction debt", `${number(100 * m.debt_ratio)} %`],
      ["Connections", number(m.http_connections)],
      ["Change subscribers", number(m.changes_followers)],
      left < CENTURY_S && ["Certificate", left < 14 * 86400 ? badge("warn", expiry) : expiry],
    ),
  );
}

function drawStore(m, health) {
  const levels = [];
  for (let level = 0; `level_bytes{level="${level}"}` in m; level++) {
    const [bytes, entries, tables] = ["bytes", "entries", "tables"].map(
      (name) => m[`level_${name}{level="${level}"}`],
    );
    if (tables) levels.push({ level, bytes, entries, tables, mayBeDamaged: m.tables_damaged > 0 });
  }
  const note = levels.length
    ? "compaction moves older data to deeper levels"
    : "no table files yet; writes are in memory and in the WAL";
  const memory = { bytes: m.memtable_entries && m.memtable_bytes, entries: m.memtable_entries };
  return el(
    "div.store",
    card("Layers", note, drawLayers(memory, levels)),
    drawDisk(m, health),
    drawWork(m, health),
  );
}

function drawCaches(m) {
  const rows = Object.entries(m).flatMap(([series, limit]) => {
    const [, label] = series.match(/^eviction_limit_bytes\{prefix="(.*)"/) ?? [];
    if (!label) return [];
    const prefix = fromPercent(label);
    const used = m[`eviction_used_bytes{prefix="${label}"}`];
    const name = showKey(prefix, 200);
    return row(
      may("read") ? el("a", { href: address("keys", { prefix }) }, name) : el("code", name),
      `${size(used)} of ${size(limit)}`,
      [`${Math.round((100 * used) / limit)} %`, gauge(["own", used / limit])],
    );
  });
  return (
    rows.length > 0 &&
    card("Caches", "estimated", table("caches", ["Prefix", "Used", "Full"], rows))
  );
}

// A node that is not ready itself does not hear from its peers.
function readNodes({ node, state, nodes }) {
  return nodes.map((peer) => {
    if (peer.name !== node && state !== "ready") return { ...peer, state: "unknown" };
    if (peer.name !== node && peer.seen_ms > SILENT_MS) return { ...peer, state: "silent" };
    return { ...peer, state: peer.state.replace("_", " ") };
  });
}

function drawMember(member) {
  if (!member) return "unknown";
  const tone = { leader: "good", follower: "good", down: "bad" }[member.state] ?? "warn";
  return [badge(tone, member.state.replace("_", " ")), el("small", " " + member.release)];
}

function drawNodes({ cluster, node, can_lose: canLose, etcd }, nodes) {
  const newest = Math.max(...nodes.map((peer) => peer.version));
  const ready = nodes.filter((peer) => peer.state === "ready").length;
  const note =
    `${ready} of ${plural(nodes.length, "node")} ready; ` +
    (canLose
      ? `can survive the loss of ${plural(canLose, "machine")}`
      : "cannot survive the loss of a machine");
  const titles = ["Node", "State", "Address", "Behind", "Seen", "Version", "etcd"];
  const rows = nodes.map((peer) =>
    row(
      [el("b", peer.name), peer.name === node && el("small", " this node")],
      badge({ ready: "good", silent: "bad" }[peer.state] ?? "warn", peer.state),
      consoleLink(peer.url, peer.url),
      plural(newest - peer.version, "entry", "entries"),
      peer.seen_ms < 2000 ? "just now" : `${duration(peer.seen_ms / 1000)} ago`,
      peer.release,
      drawMember(etcd.members.find(({ id }) => id === peer.member_id)),
    ),
  );
  return card(`Cluster ${cluster}`, note, table("nodes", titles, rows));
}

function drawGroups({ groups, slots, move }, { cluster: own, groups_down: down }) {
  const names = Object.keys(groups);
  const colour = (name) => `shard${names.indexOf(name) % 4}`;
  const rangesOf = (name) => slots.filter((range) => range[2] === name);
  const note = move
    ? `slots ${move.slots.join("–")} moving from ${move.from} to ${move.to}: ${move.phase}`
    : `${number(SLOTS)} slots`;
  const shares = slots.map(([first, last, name]) => [colour(name), (last + 1 - first) / SLOTS]);
  const rows = names.map((name) => {
    const title = [
      badge(colour(name), name),
      name === own && el("small", " this group"),
      name !== own && down?.includes(name) && el("b.bad", " down"),
    ];
    const ranges = rangesOf(name).map(([first, last]) => `${first}–${last}`);
    const links = groups[name].flatMap(({ url }) => [consoleLink(url, url), " "]);
    return row(title, ranges.join(", ") || "none", links);
  });
  return card("Groups", note, gauge(...shares), table("groups", ["Group", "Slots", "Nodes"], rows));
}

export async function showStatus(main, _view, signal) {
  const head = el("div.state");
  const body = el("div.figures");
  let loadedAt; // when the figures were last read
  let map; // of the slots; only a sharded store has one
  fill(main, head, body);

  const get = (path) =>
    request(path, {}, { signal: AbortSignal.any([signal, AbortSignal.timeout(30000)]) });

  async function refresh() {
    const health = await json(get("health")).catch((error) =>
      error.body?.status in STATES ? error.body : Promise.reject(error),
    );
    if (!may("metrics") && (!may("read") || session.prefix)) {
      update(head, drawHeadline(findTroubles({ health })));
      return update(
        body,
        el("p.notice", 'To see statistics, sign in with a token that has the "metrics" scope.'),
      );
    }
    const text = await (await get("metrics")).text();
    const m = readMetrics(text);
    const isNode = "cluster_nodes" in m;
    const cluster = isNode && may("read") && (await json(get("cluster")));
    const nodes = cluster ? readNodes(cluster) : [];
    // The map needs a quorum, so the screen hardly waits for it. Without shards it is a 404.
    if (cluster.state === "ready") {
      await Promise.any([
        rest(300),
        json(get("cluster/slots")).then(
          (got) => (map = got),
          () => {},
        ),
      ]);
    }
    addSample(m);
    const [, version] = text.match(/build_info\{version="(.*?)"/);
    const uptime = duration(now() - m.process_start_time_seconds);
    const troubles = findTroubles({ health, m, cluster, nodes, map });
    update(head, drawHeadline(troubles, `Version ${version} · up for ${uptime}`));
    update(
      body,
      isNode &&
        !cluster &&
        el("p.notice", "To see the other nodes, sign in with a token that can read all keys."),
      cluster && drawNodes(cluster, nodes),
      map && drawGroups(map, cluster),
      drawTraffic(),
      "revision" in m && drawStore(m, health),
      drawCaches(m),
    );
  }

  function greyOut(error) {
    const age = loadedAt && `These statistics are ${duration((Date.now() - loadedAt) / 1000)} old.`;
    body.classList.add("stale");
    update(head, drawHeadline([["bad", "No response", age]], error?.code && error.message));
  }

  while (!signal.aborted) {
    const waiting = setInterval(greyOut, 4000);
    try {
      await refresh();
      loadedAt = Date.now();
      body.classList.remove("stale");
    } catch (error) {
      if (error.status === 401) report(error);
      else greyOut(error);
    }
    clearInterval(waiting);
    await rest(2000);
  }
}
