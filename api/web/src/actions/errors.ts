import { hasCause } from "../api";
import { messageOf } from "../ui";

/**
 * Returns the form field among `names` that an error is about. The server writes `field: reason`, with a prefix for
 * nested fields, as in `config.field: reason`. If several names match, the longest is chosen.
 */
export function fieldNamedInError(error: unknown, names: readonly string[]): string | undefined {
  if (!error) return undefined;
  const message = messageOf(error);
  // The field is named in one of the first two segments of the message, but not in the last, which is the reason.
  const leadingSegments = message
    .split(": ")
    .slice(0, -1)
    .slice(0, 2)
    .map((segment) => segment.replaceAll('"', ""));
  const isMentioned = (name: string) =>
    leadingSegments.some((text) => text === name || text.endsWith(`.${name}`) || text.endsWith(` ${name}`));
  const longestMatch = names.filter(isMentioned).sort((a, b) => b.length - a.length)[0];
  return longestMatch ?? (hasCause(error, "already-exists") && names.includes("name") ? "name" : undefined);
}
