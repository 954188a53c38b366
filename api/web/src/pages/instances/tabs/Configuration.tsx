// The Configuration and Devices tabs of an instance.
import { type Inherited, ObjectEditor } from "../../../actions";
import { hasGuest } from "../../../actions/catalog/instance";
import { type InstanceRow, request, useList, useRequest } from "../../../api";
import { CheckboxGroup, Loaded } from "../../../ui";
import { Devices, type InheritedDevices } from "../Devices";

const EDITABLE_FIELDS = ["architecture", "description", "ephemeral", "profiles", "stateful", "config", "devices"];

/**
 * Reads an instance, and the keys and devices that it inherits from its profiles. A later profile overrides an earlier
 * one.
 */
function useConfiguration({ name, project }: InstanceRow) {
  const source = request("get", "/1.0/instances/{name}", { name, project });
  const query = useRequest(source);
  const { data: profiles = [] } = useList("/1.0/profiles", { project });
  const keys: Inherited = {};
  const devices: InheritedDevices = {};
  for (const profileName of query.data?.profiles ?? []) {
    const profile = profiles.find((candidate) => candidate.name === profileName);
    for (const [key, value] of Object.entries(profile?.config ?? {}))
      keys[key] = { value, from: `profile ${profileName}` };
    for (const [device, keys] of Object.entries(profile?.devices ?? {})) devices[device] = { keys, from: profileName };
  }
  return { source, query, keys, devices, profiles: profiles.map((profile) => profile.name) };
}

/**
 * The editor of an instance's configuration. `entity` selects the list of valid keys in the server's metadata, `noun`
 * is the subcommand in the equivalent `basalt` command, and `extra` renders additional controls above the keys.
 */
export function Configuration({ instance }: { instance: InstanceRow }) {
  const { source, keys, profiles } = useConfiguration(instance);
  return (
    <ObjectEditor
      source={source}
      name={instance.name}
      project={instance.project}
      need="edit"
      entity="instance"
      noun={["config"]}
      fields={EDITABLE_FIELDS}
      inherited={keys}
      instanceType={instance.type}
      running={hasGuest(instance)}
      extra={(draft, onChange, disabled) => (
        <CheckboxGroup
          label="Profiles"
          help="Applied in the order in which they were chosen."
          options={profiles}
          disabled={disabled}
          value={Array.isArray(draft.profiles) ? draft.profiles : []}
          onChange={(profiles) => onChange({ ...draft, profiles })}
        />
      )}
    />
  );
}

export function InstanceDevices({ instance }: { instance: InstanceRow }) {
  const { source, query, devices: inherited } = useConfiguration(instance);
  // The object that has the devices. Its `document`, added below, holds the instance's editable fields.
  const parent = {
    kind: "instance",
    parentName: instance.name,
    project: instance.project,
    url: source.url,
  } as const;
  return (
    <Loaded query={query}>
      {({ architecture, description, ephemeral, profiles, stateful, config, devices }) => {
        const document = { architecture, description, ephemeral, profiles, stateful, config, devices };
        return <Devices parent={{ ...parent, document }} inherited={inherited} />;
      }}
    </Loaded>
  );
}
