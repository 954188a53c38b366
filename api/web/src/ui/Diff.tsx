import { escapeInvisible } from "./format";

type Line = { sign: " " | "+" | "-"; text: string };

/** Unchanged lines shown around a change. */
const CONTEXT_LINES = 2;
/**
 * The maximum size of the table for the longest common subsequence (LCS). For larger texts, the LCS is not computed.
 */
const MAX_CELLS = 4_000_000;

function diffLines(oldLines: string[], newLines: string[]): Line[] {
  const width = newLines.length + 1;
  const tableFits = oldLines.length * width <= MAX_CELLS;
  const lcsTable = new Uint32Array(tableFits ? (oldLines.length + 1) * width : 0);
  const lcsLength = (i: number, j: number) => lcsTable[i * width + j] ?? 0;
  for (let i = oldLines.length - 1; tableFits && i >= 0; i--) {
    for (let j = newLines.length - 1; j >= 0; j--) {
      lcsTable[i * width + j] =
        oldLines[i] === newLines[j] ? lcsLength(i + 1, j + 1) + 1 : Math.max(lcsLength(i + 1, j), lcsLength(i, j + 1));
    }
  }
  const lines: Line[] = [];
  for (let i = 0, j = 0; i < oldLines.length || j < newLines.length;) {
    const isRemoved = j === newLines.length || (i < oldLines.length && lcsLength(i + 1, j) >= lcsLength(i, j + 1));
    const sign = oldLines[i] === newLines[j] ? " " : isRemoved ? "-" : "+";
    lines.push({ sign, text: (sign === "+" ? newLines[j] : oldLines[i]) ?? "" });
    if (sign !== "+") i++;
    if (sign !== "-") j++;
  }
  return lines;
}

/** The lines that differ between two texts. */
export function Diff({ before, after, label }: { before: string; after: string; label: string }) {
  const lines = diffLines(before.trimEnd().split("\n"), after.trimEnd().split("\n"));
  const isNearChange = (index: number) =>
    lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some((line) => line.sign !== " ");
  // Each run of lines that are far from any change is replaced by one ellipsis. A line's id is its index.
  const shownLines = lines.flatMap(({ sign, text }, id) => {
    if (isNearChange(id)) return [{ id, sign, text: `${sign} ${escapeInvisible(text)}` }];
    return id === 0 || isNearChange(id - 1) ? [{ id, sign, text: "  …" }] : [];
  });
  return (
    // biome-ignore lint/a11y: keyboard users must be able to scroll the block
    <pre className="text-block diff" role="group" aria-label={label} tabIndex={0}>
      {shownLines.map(({ id, sign, text }) => (
        <span key={id} data-tone={{ "+": "good", "-": "bad", " ": undefined }[sign]}>
          {text}
        </span>
      ))}
    </pre>
  );
}
