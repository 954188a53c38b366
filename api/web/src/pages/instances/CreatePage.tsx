import { useEffect, useState } from "react";
import { commandOf, Fields, fieldOf, useAvailability, useRun } from "../../actions";
import {
  baseOf,
  type Creation,
  type CreationInput,
  createInstance,
  creationBody,
  INITIAL,
  targetOf,
} from "../../actions/catalog/create";
import { request, useAccess, useList, useRequest } from "../../api";
import { useProject } from "../../shell";
import {
  Button,
  Command,
  capitalize,
  ErrorNotice,
  Facts,
  Form,
  Loaded,
  messageOf,
  Notice,
  navigate,
  Page,
  Panel,
  Progress,
  present,
  useSearchParam,
} from "../../ui";
import { instanceHref } from "./common";
import "./create.css";

const SECTIONS = {
  Instance: ["name", "type", "source", "image", "iso"],
  Resources: ["cpu", "memory", "size", "pool", "network", "target"],
  Options: ["profiles", "description", "start", "ephemeral"],
  Advanced: ["config", "yaml"],
};

/** Milliseconds without a change before the plan is computed again. */
const SETTLE = 400;

function Placement({ target, input }: { target: Creation; input: CreationInput }) {
  const [settled, setSettled] = useState(input);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(input), SETTLE);
    return () => clearTimeout(timer);
  }, [input]);
  const body = creationBody(target, settled);
  const enabled = Boolean(settled.name) && (body.source?.type === "none" || Boolean(settled.image));
  const plan = request("post", "/1.0/instance-plan", { project: target.project, target: settled.target }, body);
  const query = useRequest(plan, { enabled, every: false });
  if (!enabled) return <p className="muted">Enter a name and an image to see which member would run the instance.</p>;
  if (query.error) return <Notice tone="warning">{messageOf(query.error)}</Notice>;
  return (
    <Loaded query={query}>
      {({ member, reason, obstacles }) => (
        <>
          {member && <Facts items={[["Member", member], reason && ["Reason", capitalize(reason)]]} />}
          {member && !settled.target && (
            <p className="muted">The scheduler chooses again when you create the instance.</p>
          )}
          {obstacles.map((obstacle) => (
            <Notice key={obstacle} tone="warning">
              {capitalize(obstacle)}
            </Notice>
          ))}
        </>
      )}
    </Loaded>
  );
}

function yamlError(yaml: string): Error | undefined {
  try {
    baseOf(yaml);
    return undefined;
  } catch (error) {
    return new Error(`yaml: ${messageOf(error)}`);
  }
}

export default function CreatePage() {
  const { project } = useProject();
  const { has } = useAccess();
  const [[image], [type]] = [useSearchParam("image"), useSearchParam("type", INITIAL.type)];
  const [input, setInput] = useState({ ...INITIAL, image, type });
  const { data: profiles } = useList("/1.0/profiles", { project });
  const target = targetOf(
    project,
    input.profiles.flatMap((name) => profiles?.filter((one) => one.name === name) ?? []),
  );
  // This page stays until the next one has loaded, and a plan would then be refused: the name is taken.
  const [created, setCreated] = useState(false);
  const { run, busy, progress, ...outcome } = useRun({
    ...createInstance,
    onDone: () => {
      setCreated(true);
      navigate(instanceHref({ name: input.name, project }));
    },
  });
  const invalid = yamlError(input.yaml);
  const error = invalid ?? outcome.error;
  const { blocked } = useAvailability()(createInstance, target);
  const disabled =
    busy || (blocked ?? (invalid ? "The YAML is not valid" : !profiles && "The profiles are not known yet"));
  const fields = present(createInstance.fields?.(target, input) ?? []);
  const keysOf = (names: string[]) =>
    fields
      .filter(({ name }) => names.includes(name))
      .flatMap(({ name, key }) => (name === "config" ? Object.keys(input.config) : [key ?? name]));
  const failed = Object.entries(SECTIONS).find(([, names]) => fieldOf(error, keysOf(names)))?.[0];
  return (
    <Page
      title="Create instance"
      crumbs={[{ label: "Instances", to: "/instances" }]}
      description={`In project ${project}`}
    >
      <Form className="create" onSubmit={() => !disabled && run(target, input)}>
        <div className="stack">
          {Object.entries(SECTIONS).map(([title, names], index) => (
            <Panel key={title} title={title}>
              <Fields
                fields={fields.filter(({ name }) => names.includes(name))}
                input={input}
                onChange={setInput}
                error={title === failed ? error : undefined}
                focus={index === 0}
              />
            </Panel>
          ))}
        </div>
        <div className="stack create-summary">
          {has("instance_placement") && !invalid && !busy && !created && (
            <Panel title="Placement">
              <Placement target={target} input={input} />
            </Panel>
          )}
          <Command
            text={commandOf(createInstance, target, {
              ...input,
              name: input.name || "NAME",
              image: input.image || "IMAGE",
            })}
          />
          {failed ? (
            <Notice tone="bad">{`Correct the marked field under “${failed}”.`}</Notice>
          ) : (
            <ErrorNotice error={error} />
          )}
          {busy && <Progress text={progress || "Creating…"} />}
          <div className="row">
            <Button submit variant="primary" disabled={disabled}>
              {input.start ? "Create and start" : "Create"}
            </Button>
            <Button to="/instances">{busy ? "Continue in background" : "Cancel"}</Button>
          </div>
        </div>
      </Form>
    </Page>
  );
}
