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

/** Applies the user's changes to a newer version. Where both changed the same value, the user's wins. */
export function rebase(base: Document, mine: Document, theirs: Document): Document {
  const entries = Object.keys({ ...theirs, ...mine }).map((field) => {
    const [old, own, other] = [base[field], mine[field], theirs[field]];
    if (isMap(old) && isMap(own) && isMap(other)) return [field, rebase(old, own, other)];
    return [field, toYaml(old ?? null) === toYaml(own ?? null) ? other : own];
  });
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
}
