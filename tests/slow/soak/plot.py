"""Draws the samples of a soak: plot.py SAMPLES PICTURE. samples.py describes them."""

import json
import sys

from matplotlib.figure import Figure

MB = 1e6
# The title of each plot, its unit, and its figures. Only the first is drawn with a solid line.
PLOTS = [
    ("Disk use, MB", MB, ["disk", "tables", "live"]),
    ("Bytes written, MB", MB, ["written", "tables written", "clients wrote"]),
    ("Resident memory, MB", MB, ["memory", "block cache"]),
    ("Processor time, seconds", 1, ["processor"]),
    ("Descriptors", 1, ["descriptors", "open tables"]),
    ("Threads", 1, ["threads"]),
    ("Log lines", 1, ["log lines"]),
    ("Requests to the bucket", 1, ["bucket requests"]),
]
LINE_STYLES = ["solid", "dashed", "dotted"]
PHASE_COLOURS = {"busy": "#e2e2e2", "quiet": "#f4f4f4"}


def kind_of(owner):
    """The name and the colour under which a program is drawn. All nodes look alike."""
    if owner.endswith("etcd"):
        return "etcd", "tab:orange"
    return {"backup": ("backup", "tab:green"), "subscriber": ("", "black")}.get(
        owner, ("varved", "tab:blue")
    )


def draw(axes, samples, unit, names):
    minutes = [sample["minute"] for sample in samples]
    lines = {}
    for name, style in zip(names, LINE_STYLES):
        for owner in samples[0]["figures"][name]:
            kind, colour = kind_of(owner)
            values = [sample["figures"][name][owner] / unit for sample in samples]
            label = kind if style == "solid" else name
            (lines[label],) = axes.plot(minutes, values, color=colour, linestyle=style, linewidth=1)
    axes.legend(lines.values(), lines.keys(), fontsize="small", loc="upper left", ncols=3)

    axes.set_ylim(0, axes.get_ylim()[1] * 1.2)  # room for the legend
    axes.set_xlim(0, minutes[-1])
    for phase, colour in PHASE_COLOURS.items():
        axes.fill_between(
            minutes,
            *axes.get_ylim(),
            color=colour,
            linewidth=0,
            where=[sample["phase"] == phase for sample in samples],
        )


def main(samples_path, picture_path):
    with open(samples_path, encoding="utf-8") as file:
        samples = [json.loads(line) for line in file]
    if not samples:
        sys.exit("there are no samples")

    figure = Figure(figsize=(10, 10), layout="constrained")
    for axes, (title, unit, names) in zip(figure.subplots(4, 2, sharex=True).flat, PLOTS):
        axes.set_title(title, loc="left", fontsize="medium")
        draw(axes, samples, unit, names)
    figure.supxlabel(
        "Minutes. Busy phases are grey, quiet ones light grey, and idle ones white.",
        fontsize="medium",
    )
    figure.savefig(picture_path, dpi=90)


if __name__ == "__main__":
    main(*sys.argv[1:])
