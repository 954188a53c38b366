import { capitalize } from "../../ui";

/** Returns the display name of a network's type. */
export function typeLabelOf({ type }: { type: string }): string {
  return type === "ovn" ? "OVN" : capitalize(type);
}
