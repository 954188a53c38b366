// The command palette's entries for networks and ACLs.
import { Network, Shield } from "lucide-react";
import { acls, networks } from "../../actions/catalog/network";
import { useProject } from "../../shell";
import { useKindEntries } from "../objects/palette";

export default function useEntries() {
  const { project } = useProject();
  // `useKindEntries` returns an entry for each object of one kind, and one for creating such an object. Its last
  // argument is the icon of the entries.
  return [...useKindEntries(networks, { project }, Network), ...useKindEntries(acls, { project }, Shield)];
}
