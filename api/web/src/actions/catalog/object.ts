import { stringify } from "yaml";
import { actionsOn, pairs } from "../define.ts";

/** The part of an object that a `PUT` replaces. */
export interface Document {
  description?: string;
  config?: Record<string, string>;
  [field: string]: unknown;
}

export interface Edit {
  name: string;
  project?: string | undefined;
  url: string;
  etag: string;
  /** The words before `set` or `edit`, and those after it. */
  noun: string[];
  words: string[];
  /** False if the command has no `set`. */
  settable: boolean;
  before: Document;
  after: Document;
}

export function toYaml(value: unknown): string {
  return stringify(value, { sortMapEntries: true, lineWidth: 0, aliasDuplicateObjects: false, compat: "yaml-1.1" });
}

/** The keys that differ, with their new values; a removed one is empty. */
export function changedKeys({ config: old = {} }: Document, { config: next = {} }: Document): Record<string, string> {
  const keys = Object.keys({ ...old, ...next }).filter((key) => (old[key] ?? "") !== (next[key] ?? ""));
  return Object.fromEntries(keys.map((key) => [key, next[key] ?? ""]));
}

/** Whether `set` can make the change. It takes the value `-` for standard input. */
function onlySets({ before, after, settable }: Edit): boolean {
  const values = Object.values(changedKeys(before, after));
  const sameOtherwise = toYaml({ ...before, config: {} }) === toYaml({ ...after, config: {} });
  return settable && sameOtherwise && values.length > 0 && !values.includes("-") && !values.includes("");
}

/** Saves any object from the editor, which checks the need of that kind of object. */
export const saveObject = actionsOn<Edit>()({
  label: "Save",
  need: "nothing",
  request: ({ url, after, etag }) => ({ method: "put", url, body: after, headers: etag ? { "If-Match": etag } : {} }),
  command: (edit) =>
    onlySets(edit)
      ? [...edit.noun, "set", ...edit.words, ...pairs(changedKeys(edit.before, edit.after))]
      : [...edit.noun, "edit", ...edit.words],
  stdin: (edit) => (onlySets(edit) ? undefined : toYaml(edit.after)),
  done: ({ name }) => `Saved ${name}`,
  example: {
    target: {
      name: "base",
      project: "default",
      url: "/1.0/profiles/base?project=default",
      etag: "",
      noun: ["profile"],
      words: ["base"],
      settable: true,
      before: { description: "", config: {}, devices: {} },
      after: { description: "It's small", config: { "limits.cpu": "2" }, devices: {} },
    },
  },
});
