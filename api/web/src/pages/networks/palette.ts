// The command palette's entries for networks and ACLs.
import { Network, Shield } from "lucide-react";
import { acls, networks } from "../../actions/catalog/network";
import { useProject } from "../../shell";
import { useKindEntries } from "../objects/palette";

export default function useEntries() {
  const { project } = useProject();
  return [...useKindEntries(networks, { project }, Network), ...useKindEntries(acls, { project }, Shield)];
}
