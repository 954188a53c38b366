// The command palette's entries for members and for the cluster.
import { Server } from "lucide-react";
import { addMember } from "../../actions/catalog/member";
import { useAccess } from "../../api";
import { type PaletteEntry, paletteActions } from "../../shell";
import { href } from "../../ui";
import { memberActions, rebalanceWithPlan } from "./common";
import { useMembers } from "./members";

export default function useEntries(): PaletteEntry[] {
  const { data = [] } = useMembers(useAccess().can("inspect"));
  const entries = data.map((member) => ({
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
