// The page of one profile, with its devices and configuration.
import { profiles } from "../../actions/catalog/profile";
import type { Schema } from "../../api";
import { useProject } from "../../shell";
import { useParam } from "../../ui";
import { Devices } from "../instances/Devices";
import { ObjectPage } from "../objects/ObjectPage";

export default function ProfilePage() {
  const object = { name: useParam("name"), project: useProject().project };
  // Identifies the profile to the table of devices, which also serves instances.
  const parent = {
    kind: "profile",
    parentName: object.name,
    project: object.project,
    url: profiles.url(object),
  } as const;
  return (
    <ObjectPage<Schema<"Profile">>
      kind={profiles}
      object={object}
      tabs={({ description, config, devices }) => {
        // The fields of the profile that a `PUT` accepts.
        const document = { description, config, devices };
        return [{ id: "devices", label: "Devices", content: <Devices parent={{ ...parent, document }} /> }];
      }}
      // `entity` selects the list of valid configuration keys. A profile has the same keys as an instance.
      editor={() => ({ entity: "instance", fields: ["description", "config", "devices"] })}
    />
  );
}
