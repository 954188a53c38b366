// Functions on the object editor's draft, the document with the user's unsaved changes: parsing it from YAML, and
// merging it with concurrent changes.
import { parse } from "yaml";
import { type Document, toYaml } from "../catalog/object.ts";
import { withoutEmptyValues } from "../define.ts";

function isMap(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

export function pickFields(object: unknown, fields: readonly string[]): Document {
  return Object.fromEntries(Object.entries(object ?? {}).filter(([field]) => fields.includes(field)));
}

/** Drops the keys that the user has cleared in the form. Keys that are already empty on the server are kept. */
export function dropClearedKeys(draft: Document, stored: Document): Document {
  const storedEmptyKeys = Object.entries(draft.config ?? {}).filter(
    ([key, value]) => value === "" && stored.config?.[key] === "",
  );
  return draft.config
    ? { ...draft, config: { ...withoutEmptyValues(draft.config), ...Object.fromEntries(storedEmptyKeys) } }
    : draft;
}

/**
 * Parses the text of the YAML view. Configuration and device values stay strings, exactly as typed: `1.10` and `0755`
 * are not read as numbers.
 */
export function fromYaml(text: string, fields: readonly string[]): Document {
  // The text is parsed twice: with YAML's types, and with the failsafe schema, which keeps scalars as strings.
  const typedDocument: unknown = parse(text, { logLevel: "error" });
  const textDocument: unknown = parse(text, { schema: "failsafe", logLevel: "error" });
  if (!isMap(typedDocument) || !isMap(textDocument))
    throw new Error(`Expected a map with the fields ${fields.join(", ")}`);
  const unknownField = Object.keys(typedDocument).find((field) => !fields.includes(field));
  if (unknownField) throw new Error(`${unknownField}: not a field that can be edited; these are ${fields.join(", ")}`);
  const config = textDocument.config || {};
  if (!isMap(config) || Object.values(config).some((value) => typeof value !== "string"))
    throw new Error("config: expected lines of the form “key: value”");
  if (typeof (textDocument.description ?? "") !== "string") throw new Error("description: expected text");
  const textFields = { description: textDocument.description ?? "", config, devices: textDocument.devices || {} };
  return pickFields({ ...typedDocument, ...textFields }, fields);
}

/** Serializes a value, so that values can be compared by their content. */
const textOf = (value: unknown) => toYaml(value ?? null);

/**
 * Merges two edits of a list. The result keeps the user's order, without the items removed on the server and with those
 * added there.
 */
function rebaseList(baseVersion: unknown[], userVersion: unknown[], serverVersion: unknown[]): unknown[] {
  const indexIn = (list: unknown[], item: unknown) => list.findIndex((other) => textOf(other) === textOf(item));
  const merged = userVersion.filter((item) => indexIn(baseVersion, item) < 0 || indexIn(serverVersion, item) >= 0);
  let position = 0;
  for (const item of serverVersion) {
    const mergedIndex = indexIn(merged, item);
    if (mergedIndex >= 0) position = mergedIndex + 1;
    else if (indexIn(baseVersion, item) < 0) merged.splice(position++, 0, item);
  }
  return merged;
}

/**
 * A three-way merge of the user's changes into a newer server version. `baseVersion` is the document from which the
 * user started. Where both sides have changed the same value, the user's value wins, and its path is listed in
 * `overridden`.
 */
export function rebase(
  baseVersion: Document,
  userVersion: Document,
  serverVersion: Document,
): { merged: Document; overridden: string[] } {
  const overridden: string[] = [];
  const merge = (baseValue: unknown, userValue: unknown, serverValue: unknown, path: string[]): unknown => {
    if (textOf(userValue) === textOf(baseValue)) return serverValue;
    if (textOf(serverValue) === textOf(baseValue) || textOf(serverValue) === textOf(userValue)) return userValue;
    if (isMap(userValue) && isMap(serverValue))
      return mergeMaps(isMap(baseValue) ? baseValue : {}, userValue, serverValue, path);
    if (Array.isArray(userValue) && Array.isArray(serverValue))
      return rebaseList(Array.isArray(baseValue) ? baseValue : [], userValue, serverValue);
    overridden.push(path.join(" › "));
    return userValue;
  };
  const mergeMaps = (baseValue: Document, userValue: Document, serverValue: Document, path: string[]): Document => {
    const fields = Object.keys({ ...serverValue, ...userValue });
    const entries = fields.map((field) => [
      field,
      merge(baseValue[field], userValue[field], serverValue[field], [...path, field]),
    ]);
    return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
  };
  return { merged: mergeMaps(baseVersion, userVersion, serverVersion, []), overridden };
}

/**
 * Sets lists and booleans that the YAML omits to their empty value. Otherwise the server would choose a default, which
 * the diff would not show.
 */
export function fillOmittedFields(draft: Document, stored: Document): Document {
  const filledDraft = { ...draft };
  for (const [field, value] of Object.entries(stored)) {
    if (Array.isArray(value)) filledDraft[field] ??= [];
    if (typeof value === "boolean") filledDraft[field] ??= false;
  }
  return filledDraft;
}
