// The action with which the object editor saves an object of any kind.
import { stringify } from "yaml";
import { actionsOn, keyValueArgs } from "../define.ts";

/** The part of an object that a `PUT` replaces. */
export interface Document {
  description?: string;
  config?: Record<string, string>;
  [field: string]: unknown;
}

/** A change of one object, from `before` to `after`. */
export interface Edit {
  name: string;
  project?: string | undefined;
  url: string;
  etag: string;
  /** The command-line arguments before `set` or `edit`, such as `["profile"]`. */
  noun: string[];
  /** The arguments after `set` or `edit`, which identify the object. */
  words: string[];
  /** False if the command has no `set` subcommand. */
  settable: boolean;
  before: Document;
  after: Document;
}

export function toYaml(value: unknown): string {
  return stringify(value, { sortMapEntries: true, lineWidth: 0, aliasDuplicateObjects: false, compat: "yaml-1.1" });
}

/** Returns the keys that differ, with their new values. A removed key has an empty value. */
export function changedKeys(
  { config: oldConfig = {} }: Document,
  { config: newConfig = {} }: Document,
): Record<string, string> {
  const keys = Object.keys({ ...oldConfig, ...newConfig }).filter(
    (key) => (oldConfig[key] ?? "") !== (newConfig[key] ?? ""),
  );
  return Object.fromEntries(keys.map((key) => [key, newConfig[key] ?? ""]));
}

/**
 * Whether the `set` subcommand of `basalt` can make the change. It is used only if configuration keys get new values
 * and nothing else changes. It cannot set the value `-`, which stands for standard input.
 */
function canUseSet({ before, after, settable }: Edit): boolean {
  const values = Object.values(changedKeys(before, after));
  const isRestUnchanged = toYaml({ ...before, config: {} }) === toYaml({ ...after, config: {} });
  return settable && isRestUnchanged && values.length > 0 && !values.includes("-") && !values.includes("");
}

/** The action requires no permission itself, because the editor checks the permission for the kind of object. */
export const saveObject = actionsOn<Edit>()({
  label: "Save",
  need: "nothing",
  request: ({ url, after, etag }) => ({ method: "put", url, body: after, headers: etag ? { "If-Match": etag } : {} }),
  // The equivalent `basalt` command line, and its standard input.
  command: (edit) =>
    canUseSet(edit)
      ? [...edit.noun, "set", ...edit.words, ...keyValueArgs(changedKeys(edit.before, edit.after))]
      : [...edit.noun, "edit", ...edit.words],
  stdin: (edit) => (canUseSet(edit) ? undefined : toYaml(edit.after)),
  // The message that is shown after success.
  done: ({ name }) => `Saved ${name}`,
  // Sample input for the test that compares the action's request with its command line.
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
