// The levels, drawn as what varves are: layers of sediment under a lake, the oldest at the bottom.

import { el, svg } from "./dom.js";
import { plural, size } from "./format.js";

const WIDTH = 700;
const HEIGHT = 330;
const LABEL_HEIGHT = 46;

// Everything below the line at `depth`. Lines sag like a basin, and level out beside the labels.
function below(depth, height, attributes) {
  const points = [];
  for (let x = 0; x <= WIDTH; x += 10) {
    const basin = 16 * Math.sin(((WIDTH - x) / WIDTH) * 3.6) ** 2 * (1 - depth / height);
    const ripple = 4 * Math.sin(x / 60 + depth / 70) * Math.min((WIDTH - x) / 150, 1);
    points.push(`${x} ${(depth + basin + ripple).toFixed(1)}`);
  }
  return svg("path", { d: `M${points.join("L")}V${height + 20}H0Z`, ...attributes });
}

// A level in its colour, with pairs of pale and dark seasons.
function sediment({ level, top, thickness }, height) {
  const colour = level >= 0 ? `level${Math.min(level, 6)}` : "bed";
  const paths = [];
  for (let year = 0, at = 0; at < thickness - 3; year++) {
    const season = 6 + ((year * 7 + top) % 5) * 1.5;
    paths.push(below(top + at, height, { class: colour }));
    const opacity = (level > 1 ? 0.08 : 0.04) + (year % 3) * 0.02;
    paths.push(below(top + at + season, height, { opacity, fill: level > 1 ? "#fed" : "#420" }));
    at += season + 2 + (year % 2);
  }
  return paths;
}

// The store doesn't know how many entries a damaged table has, and counts none.
function describeEntries({ entries, mayBeDamaged }) {
  const count = plural(entries, "entry", "entries");
  if (!mayBeDamaged) return count;
  return entries ? `at least ${count}` : "entries unknown";
}

// `levels` have level, bytes, entries, tables and mayBeDamaged. Thickness grows with the root of
// the size.
export function drawLayers(memory, levels) {
  const layers = [memory, ...levels];
  const spare = Math.max(HEIGHT - layers.length * LABEL_HEIGHT, 50);
  const weight = (layer) => Math.sqrt(layer.bytes + 1);
  const total = layers.reduce((sum, layer) => sum + weight(layer), 0);
  let height = 0;
  const labels = layers.map((layer) => {
    layer.top = height;
    layer.thickness = Math.round(LABEL_HEIGHT + (spare * weight(layer)) / total);
    height += layer.thickness;
    const files = layer.tables ? ` · ${plural(layer.tables, "table")}` : "";
    const label = el(
      "li",
      el("b", layer === memory ? "Memory" : `Level ${layer.level}`),
      el("span", size(layer.bytes)),
      el("small", describeEntries(layer), files),
    );
    label.style.height = `${layer.thickness}px`;
    return label;
  });
  const bed = levels.length ? levels : [{ top: height - 24, thickness: 24 }];
  return el(
    "div.layers",
    svg(
      "svg",
      { viewBox: `0 0 ${WIDTH} ${height}`, preserveAspectRatio: "xMaxYMin slice", height },
      bed.flatMap((layer) => sediment(layer, height)),
    ),
    el("ol", labels),
  );
}
