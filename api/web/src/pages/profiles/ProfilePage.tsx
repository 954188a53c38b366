// The page of one profile, with its devices and configuration.
import { profiles } from "../../actions/catalog/profile";
import type { Schema } from "../../api";
import { useProject } from "../../shell";
import { useParam } from "../../ui";
import { Devices } from "../instances/Devices";
import { ObjectPage } from "../objects/ObjectPage";

export default function ProfilePage() {
  const object = { name: useParam("name"), project: useProject().project };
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
        const document = { description, config, devices };
        return [{ id: "devices", label: "Devices", content: <Devices parent={{ ...parent, document }} /> }];
      }}
      editor={() => ({ entity: "instance", fields: ["description", "config", "devices"] })}
    />
  );
}
