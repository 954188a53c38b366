// The command palette's entries for members and for the cluster. An entry's `offers` are the actions that the palette
// offers for it. `rebalanceWithPlan` shows the planned migrations before it rebalances the cluster.
import { Server } from "lucide-react";
import { addMember } from "../../actions/catalog/member";
import { useAccess } from "../../api";
import { type PaletteEntry, paletteActions } from "../../shell";
import { href } from "../../ui";
import { memberActions, rebalanceWithPlan } from "./common";
import { useMembers } from "./members";

export default function useEntries(): PaletteEntry[] {
  const mayViewMembers = useAccess().can("inspect");
  const { data: members = [] } = useMembers(mayViewMembers);
  const entries = members.map((member) => ({
    kind: "Member",
    icon: Server,
    label: member.name,
    detail: member.url,
    to: href(["members", member.name]),
    offers: paletteActions(member, memberActions),
  }));
  return [
    ...entries,
    { kind: "Cluster", icon: Server, label: "Cluster", offers: paletteActions({}, [addMember, rebalanceWithPlan]) },
  ];
}
