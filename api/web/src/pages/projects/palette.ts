// The command palette's entries for projects. An entry's `to` is its page, and `offers` lists its actions.
import { FolderKanban } from "lucide-react";
import { createProject, createTenant } from "../../actions/catalog/project";
import { useAccess } from "../../api";
import { type PaletteEntry, paletteActions } from "../../shell";
import { projectActions, projectHref, useTenantResources } from "./common";

export default function useEntries(): PaletteEntry[] {
  const { projects } = useAccess();
  // The pools and networks that a new tenant can be given; `undefined` while they load.
  const tenantResources = useTenantResources();
  const commonFields = { kind: "Project", icon: FolderKanban };
  return [
    ...projects.map((name) => ({
      ...commonFields,
      label: name,
      to: projectHref({ name }),
      offers: paletteActions({ name }, projectActions),
    })),
    // An entry without a label and a page only adds its actions to the palette.
    ...(tenantResources
      ? [{ ...commonFields, label: "", offers: paletteActions(tenantResources, [createTenant, createProject]) }]
      : []),
  ];
}
