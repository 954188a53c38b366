// The command palette's entries for identities and groups. In an entry, `to` is the URL of the object's page, and
// `offers` holds the actions that the palette offers for the object.
import { User, Users } from "lucide-react";
import { addClient, createGroup, createToken, inviteUser } from "../../actions/catalog/access";
import { useAccess, useList } from "../../api";
import { type PaletteEntry, paletteActions } from "../../shell";
import { groupActions, groupHref, identityActions, identityHref, methodLabelOf } from "./common";

export default function useEntries(): PaletteEntry[] {
  const { can, hasExtension } = useAccess();
  // "tenancy" is the right to manage restricted projects with their groups and identities, and "inspect" the right to
  // read objects that belong to no project.
  const options = { enabled: hasExtension("access_management") && (can("tenancy") || can("inspect")) };
  const identities = useList("/1.0/auth/identities", {}, options).data ?? [];
  const groups = useList("/1.0/auth/groups", {}, options).data ?? [];
  return [
    ...identities.map((identity) => ({
      kind: methodLabelOf(identity),
      icon: User,
      label: identity.name,
      to: identityHref(identity),
      offers: paletteActions(identity, identityActions),
    })),
    ...groups.map((group) => ({
      kind: "Group",
      icon: Users,
      label: group.name,
      to: groupHref(group),
      offers: paletteActions(group, groupActions),
    })),
    // This entry has no label and no page. It only contributes the actions that create identities and groups.
    {
      kind: "Access",
      icon: Users,
      label: "",
      offers: paletteActions({}, [inviteUser, createGroup, createToken, addClient]),
    },
  ];
}
