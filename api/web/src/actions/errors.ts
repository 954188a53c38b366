import { hasCause } from "../api";
import { messageOf } from "../ui";

/** Finds the field that an error is about. The server writes `field: reason`, with a prefix for nested fields. */
export function fieldOf(error: unknown, names: readonly string[]): string | undefined {
  if (!error) return undefined;
  const message = messageOf(error);
  const heads = message
    .split(": ")
    .slice(0, -1)
    .slice(0, 2)
    .map((head) => head.replaceAll('"', ""));
  const named = (name: string) =>
    heads.some((head) => head === name || head.endsWith(`.${name}`) || head.endsWith(` ${name}`));
  const found = names.filter(named).sort((a, b) => b.length - a.length)[0];
  return found ?? (hasCause(error, "already-exists") && names.includes("name") ? "name" : undefined);
}
