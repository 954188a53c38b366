// The form that creates an instance, with a preview of the member that the scheduler would choose.
// `createInstance` is an action: a description of form fields, API requests and the equivalent `basalt` command. An
// action works on a target. Here that is a `CreationTarget`: the project, and the settings that the chosen profiles
// provide. The form field `target` is unrelated: it restricts the members on which the instance may be placed.
import { useEffect, useState } from "react";
import { commandOf, Fields, fieldNamedInError, useAvailability, useRun } from "../../actions";
import {
  type CreationInput,
  type CreationTarget,
  createInstance,
  creationBody,
  creationTargetOf,
  INITIAL_CREATION_INPUT,
  parseBaseYaml,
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
  useSearchParam,
  withoutFalsy,
} from "../../ui";
import { instanceHref } from "./common";
import "./create.css";

/** The panels of the form, each with the names of its fields. */
const SECTIONS = {
  Instance: ["name", "type", "source", "image", "iso"],
  Resources: ["cpu", "memory", "size", "pool", "network", "target"],
  Options: ["profiles", "description", "start", "ephemeral"],
  Advanced: ["config", "yaml"],
};

/** The placement is requested again once the form has been unchanged for this long. */
const DEBOUNCE_MS = 400;

/** Shows the member on which the scheduler would place the instance, and what prevents its creation. */
function Placement({ target, input }: { target: CreationTarget; input: CreationInput }) {
  const [debouncedInput, setDebouncedInput] = useState(input);
  useEffect(() => {
    const timer = setTimeout(() => setDebouncedInput(input), DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [input]);
  const body = creationBody(target, debouncedInput);
  const enabled = Boolean(debouncedInput.name) && (body.source?.type === "none" || Boolean(debouncedInput.image));
  const planRequest = request(
    "post",
    "/1.0/instance-plan",
    { project: target.project, target: debouncedInput.target },
    body,
  );
  // `every: false` turns off the periodic repetition of the request.
  const query = useRequest(planRequest, { enabled, every: false });
  if (!enabled) return <p className="muted">Enter a name and an image to see which member would run the instance.</p>;
  if (query.error) return <Notice tone="warning">{messageOf(query.error)}</Notice>;
  return (
    <Loaded query={query}>
      {({ member, reason, obstacles }) => (
        <>
          {member && <Facts items={[["Member", member], reason && ["Reason", capitalize(reason)]]} />}
          {member && !debouncedInput.target && (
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

/** Checks the form's YAML field. It holds the base configuration and devices, which the other fields override. */
function yamlError(yaml: string): Error | undefined {
  try {
    parseBaseYaml(yaml);
    return undefined;
  } catch (error) {
    return new Error(`yaml: ${messageOf(error)}`);
  }
}

export default function CreatePage() {
  const { project } = useProject();
  const { hasExtension } = useAccess();
  const [image] = useSearchParam("image");
  const [type] = useSearchParam("type", INITIAL_CREATION_INPUT.type);
  const [input, setInput] = useState({ ...INITIAL_CREATION_INPUT, image, type });
  const { data: profiles } = useList("/1.0/profiles", { project });
  const target = creationTargetOf(
    project,
    input.profiles.flatMap((name) => profiles?.filter((profile) => profile.name === name) ?? []),
  );
  // This page stays mounted until the next one has loaded. It must request no placement meanwhile, because the server
  // would refuse the name as already in use.
  const [isCreated, setIsCreated] = useState(false);
  const { run, busy, progress, ...outcome } = useRun({
    ...createInstance,
    onDone: () => {
      setIsCreated(true);
      navigate(instanceHref({ name: input.name, project }));
    },
  });
  const invalidYamlError = yamlError(input.yaml);
  const error = invalidYamlError ?? outcome.error;
  const { blocked: blockedReason } = useAvailability()(createInstance, target);
  // A string disables the submit button and gives the reason.
  const disabled =
    busy ||
    (blockedReason ?? (invalidYamlError ? "The YAML is not valid" : !profiles && "The profiles are not known yet"));
  const fields = withoutFalsy(createInstance.fields?.(target, input) ?? []);
  // Returns the names by which an error message can refer to these form fields.
  const errorKeysOf = (names: string[]) =>
    fields
      .filter(({ name }) => names.includes(name))
      .flatMap(({ name, key }) => (name === "config" ? Object.keys(input.config) : [key ?? name]));
  const failedSection = Object.entries(SECTIONS).find(([, names]) => fieldNamedInError(error, errorKeysOf(names)))?.[0];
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
                error={title === failedSection ? error : undefined}
                focus={index === 0}
              />
            </Panel>
          ))}
        </div>
        <div className="stack create-summary">
          {hasExtension("instance_placement") && !invalidYamlError && !busy && !isCreated && (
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
          {failedSection ? (
            <Notice tone="bad">{`Correct the marked field under “${failedSection}”.`}</Notice>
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
