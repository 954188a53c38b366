import { parse } from "yaml";
import { type Document, toYaml } from "../catalog/object.ts";
import { filled } from "../define.ts";

function isMap(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

export function pick(object: unknown, fields: readonly string[]): Document {
  return Object.fromEntries(Object.entries(object ?? {}).filter(([field]) => fields.includes(field)));
}

/** Drops the keys that the form has emptied. */
export function tidy(draft: Document, stored: Document): Document {
  const empty = Object.entries(draft.config ?? {}).filter(
    ([key, value]) => value === "" && stored.config?.[key] === "",
  );
  return draft.config ? { ...draft, config: { ...filled(draft.config), ...Object.fromEntries(empty) } } : draft;
}

/** Reads the YAML view. Values of keys and devices are text, exactly as typed: `1.10` and `0755` are not numbers there. */
export function fromYaml(text: string, fields: readonly string[]): Document {
  const typed: unknown = parse(text, { logLevel: "error" });
  const literal: unknown = parse(text, { schema: "failsafe", logLevel: "error" });
  if (!isMap(typed) || !isMap(literal)) throw new Error(`Expected a map with the fields ${fields.join(", ")}`);
  const unknown = Object.keys(typed).find((field) => !fields.includes(field));
  if (unknown) throw new Error(`${unknown}: not a field that can be edited; these are ${fields.join(", ")}`);
  const config = literal.config || {};
  if (!isMap(config) || Object.values(config).some((value) => typeof value !== "string"))
    throw new Error("config: expected lines of the form “key: value”");
  if (typeof (literal.description ?? "") !== "string") throw new Error("description: expected text");
  const texts = { description: literal.description ?? "", config, devices: literal.devices || {} };
  return pick({ ...typed, ...texts }, fields);
}

const textOf = (value: unknown) => toYaml(value ?? null);

/** Keeps the order of `mine`, without what the other side has removed, and with what it has added. */
function rebaseList(base: unknown[], mine: unknown[], theirs: unknown[]): unknown[] {
  const indexIn = (list: unknown[], item: unknown) => list.findIndex((other) => textOf(other) === textOf(item));
  const merged = mine.filter((item) => indexIn(base, item) < 0 || indexIn(theirs, item) >= 0);
  let position = 0;
  for (const item of theirs) {
    const found = indexIn(merged, item);
    if (found >= 0) position = found + 1;
    else if (indexIn(base, item) < 0) merged.splice(position++, 0, item);
  }
  return merged;
}

/** Applies the user's changes to a newer version. Where both changed the same value, the user's wins, and its path is listed. */
export function rebase(base: Document, mine: Document, theirs: Document): { merged: Document; overridden: string[] } {
  const overridden: string[] = [];
  const merge = (old: unknown, own: unknown, other: unknown, path: string[]): unknown => {
    if (textOf(own) === textOf(old)) return other;
    if (textOf(other) === textOf(old) || textOf(other) === textOf(own)) return own;
    if (isMap(own) && isMap(other)) return mergeMaps(isMap(old) ? old : {}, own, other, path);
    if (Array.isArray(own) && Array.isArray(other)) return rebaseList(Array.isArray(old) ? old : [], own, other);
    overridden.push(path.join(" › "));
    return own;
  };
  const mergeMaps = (old: Document, own: Document, other: Document, path: string[]): Document => {
    const fields = Object.keys({ ...other, ...own });
    const entries = fields.map((field) => [field, merge(old[field], own[field], other[field], [...path, field])]);
    return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
  };
  return { merged: mergeMaps(base, mine, theirs, []), overridden };
}

/** Gives the fields that the YAML omits their empty value: the server would choose a default, which the review does not show. */
export function complete(draft: Document, stored: Document): Document {
  const completed = { ...draft };
  for (const [field, value] of Object.entries(stored)) {
    if (Array.isArray(value)) completed[field] ??= [];
    if (typeof value === "boolean") completed[field] ??= false;
  }
  return completed;
}
