import { Layers } from "lucide-react";
import { profiles } from "../../actions/catalog/profile";
import type { Schema } from "../../api";
import { useProject } from "../../shell";
import { Page } from "../../ui";
import { ObjectTable } from "../objects/ObjectTable";

export default function ProfilesPage() {
  return (
    <Page title="Profiles">
      <ObjectTable<Schema<"Profile">>
        kind={profiles}
        scope={{ project: useProject().project }}
        icon={Layers}
        columns={[
          // `grow` is a column's share of the spare width.
          { title: "Devices", value: (row) => Object.keys(row.devices).join(", "), grow: 1, hideRank: 2 },
          { title: "Keys", value: (row) => Object.keys(row.config).join(", "), grow: 1, hideRank: 3 },
        ]}
      >
        A profile has keys and devices that several instances share.
      </ObjectTable>
    </Page>
  );
}
