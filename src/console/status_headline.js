// The headline of the status: the worst that is known of this node, its cluster and all groups.

import { el } from "./dom.js";
import { number, plural, size } from "./format.js";

export const SLOTS = 16384;

// The states of /health: tone, title and next step.
export const STATES = {
  ok: ["good", "Ready", "Serving reads and writes."],
  recovering: ["warn", "Starting", "Wait until it is ready."],
  draining: ["warn", "Shutting down", "The server is finishing its last requests."],
  damaged: ["warn", "Damaged", "See “The store is damaged” in troubleshooting.md."],
  stalled: ["bad", "Stalled", "Compaction cannot keep up. Check the disk and compaction_workers."],
  cut_off: ["bad", "No quorum", "See “Cluster problems” in troubleshooting.md."],
  failed: ["bad", "Store closed", "See “Replace a damaged store” in cluster-recovery.md."],
  read_only: ["bad", "Read-only", "Check dmesg for disk errors, then restart varved."],
  no_space: ["bad", "Disk full", "Delete keys or free disk space to resume writes."],
};

const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}. `;
const listed = (noun, names) => `${noun}${names.length > 1 ? "s" : ""} ${names.join(", ")}`;

// Each of these returns [tone, title, text], or nothing if it finds no trouble.

function troubleOfNode({ health, cluster, m }) {
  const where = cluster ? ` on node ${cluster.node}` : "";
  if (health.status !== "ok") {
    let [tone, title, step] = STATES[health.status];
    if (health.status === "damaged" && cluster) step = STATES.failed[2];
    return [tone, title + where, (health.reason ? sentence(health.reason) : "") + step];
  }
  if (m?.cluster_puts_refused) {
    return [
      "bad",
      "Puts are rejected" + where,
      "A disk is nearly full, or too few nodes are keeping up. " +
        "The server log says which. Delete keys, or start the missing nodes.",
    ];
  }
  if (m?.disk_free_bytes < m?.disk_size_bytes / 10) {
    return [
      "warn",
      "Ready, with little disk space" + where,
      `Only ${size(m.disk_free_bytes)} are free. Delete keys or free disk space soon.`,
    ];
  }
}

// The node's own group is down only if the node is not ready, which says more.
function troubleOfGroups({ cluster, map }) {
  const down = cluster?.groups_down?.filter((name) => name !== cluster.cluster);
  if (!down?.length) return;
  const slots = map?.slots
    .filter(([, , owner]) => down.includes(owner))
    .reduce((sum, [first, last]) => sum + last + 1 - first, 0);
  const step = `Start the nodes of ${down.join(", ")}, or check their etcd.`;
  if (slots === 0) return ["warn", `Ready, without ${listed("group", down)}`, step];
  const keys = slots ? `About ${number((100 * slots) / SLOTS)} % of the keys` : "Some keys";
  const title = down.length > 1 ? `Groups ${down.join(", ")} are down` : `Group ${down} is down`;
  return ["bad", title, `${keys} cannot be read or written. ${step}`];
}

function troubleOfSlots({ health }) {
  if (!health.slots) return;
  return [
    "bad",
    "Slots are disputed",
    sentence(health.slots) + "See “Resolve disputed slots” in shards.md.",
  ];
}

// A node that is not ready itself knows nothing of its peers.
function troubleOfPeers({ cluster, nodes }) {
  const missing = cluster?.state === "ready" && nodes.filter((peer) => peer.state !== "ready");
  if (!missing?.length) return;
  const states = missing.map((peer) => `${peer.name} is ${peer.state}`).join(", ");
  const step = missing.some((peer) => peer.state === "silent")
    ? "Start varved there, or see “Replace a machine” in cluster-recovery.md."
    : "If this continues, read that node's server log.";
  const names = missing.map((peer) => peer.name);
  return ["warn", `Ready, without ${listed("node", names)}`, `Node ${states}. ${step}`];
}

function troubleOfEtcd({ cluster, nodes }) {
  if (!cluster) return;
  if (cluster.etcd.foreign_url) {
    return [
      "bad",
      "The cluster is split",
      `${cluster.etcd.foreign_url} belongs to another ` +
        "cluster with the same name. See “Back up and restore” in cluster-recovery.md.",
    ];
  }

  // The member of a missing node is no news.
  const isSilent = ({ id }) =>
    nodes.some((peer) => peer.member_id === id && peer.state === "silent");
  const down =
    cluster.state === "ready" &&
    cluster.etcd.members.filter(
      (member) => ["down", "no_leader"].includes(member.state) && !isSilent(member),
    );
  if (!down?.length) return;
  const names = down.map(({ name }) => name);
  return [
    "warn",
    `Ready, without ${listed("etcd member", names)}`,
    "To find out why, read the server log on that machine.",
  ];
}

function troubleOfSettings({ cluster, nodes }) {
  const others = cluster && nodes.filter((peer) => peer.differs_in);
  if (!others?.length) return;
  const what = others.map((peer) => `from ${peer.name} in ${peer.differs_in.join(", ")}`);
  return [
    "warn",
    "Ready, but the nodes' settings differ",
    `Node ${cluster.node} differs ${what.join("; ")}. ` +
      "See “Keep settings consistent” in cluster.md.",
  ];
}

function troubleOfAlarms({ m }) {
  if (!m?.cluster_etcd_alarms) return;
  return ["bad", "etcd has raised an alarm", "See “VarveEtcdAlarm” in monitoring.md."];
}

// For a token that may not read /cluster. The metrics count the same troubles, but have no names.
function troublesInMetrics({ cluster, m }) {
  if (cluster || !m?.cluster_ready) return [];
  const nodes = m.cluster_nodes - m.cluster_nodes_ready;
  const members = m.cluster_members - m.cluster_members_healthy;
  const groups = m.cluster_groups_down;
  const found = [
    groups > 0 && ["bad", `${plural(groups, "group is", "groups are")} down`],
    m.cluster_foreign_hosts > 0 && ["bad", "The cluster is split"],
    nodes > 0 && ["warn", `Ready, without ${nodes} of ${plural(m.cluster_nodes, "node")}`],
    members > nodes && ["warn", `Ready, without ${plural(members, "etcd member")}`],
    m.cluster_nodes_differing > 0 && ["warn", "Ready, but the nodes' settings differ"],
  ];
  return found.filter(Boolean).map((one) => [...one, "For details, run varve cluster status."]);
}

// `known` has `health`, and as far as there are any: `m`, `cluster`, its `nodes`, and `map`.
export function findTroubles(known) {
  const found = [
    troubleOfNode,
    troubleOfSlots,
    troubleOfGroups,
    troubleOfAlarms,
    troubleOfPeers,
    troubleOfEtcd,
    troubleOfSettings,
  ].map((find) => find(known));
  found.push(...troublesInMetrics(known));
  const all = ["bad", "warn"].flatMap((tone) => found.filter((one) => one?.[0] === tone));
  return all.length ? all : [STATES.ok];
}

// The first trouble is the worst.
export function drawHeadline([[tone, title, text], ...others], note) {
  return [
    el("h1.badge." + tone, title),
    el("div.bar.muted", el("p", text), el("p", note)),
    ...others.map(([kind, name, more]) => el("p.notice." + kind, el("b", `${name}. `), more)),
  ];
}
