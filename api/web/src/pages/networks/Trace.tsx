import { useState } from "react";
import { basaltCommandLine, Fields } from "../../actions";
import { acls } from "../../actions/catalog/network";
import { type Schema, urlOf, useGet, useInstances, useRequest } from "../../api";
import { useProject } from "../../shell";
import { Button, Columns, Command, capitalize, Facts, Form, Link, Notice, Panel, Skeleton, Text } from "../../ui";
import "./trace.css";

const MAX_SUGGESTED_ADDRESSES = 500;
const INITIAL_INPUT = { instance: "", address: "", protocol: "icmp", port: "" };

/** Shows the ACL rule that decided the outcome of a packet trace. `index` counts the rules of one direction. */
function Rule({ acl, direction, index }: { acl: string; direction: string; index: number }) {
  const { project } = useProject();
  const { data } = useGet("/1.0/network-acls/{name}", { name: acl, project });
  const rule = (direction === "egress" ? data?.egress : data?.ingress)?.[index];
  const link = <Link to={acls.page({ name: acl, project })}>{acl}</Link>;
  const fields = Object.entries(rule ?? {}).map(
    ([name, value]) => [capitalize(name.replace("_", " ")), value] as const,
  );
  return rule && <Facts items={[["ACL", link], ...fields]} />;
}

/** Shows the steps of a traced packet. `end` is the server's sentence about what finally happened to the packet. */
function TracePath({ trace: { steps, outcome, end } }: { trace: Schema<"NetworkTrace"> }) {
  const [, acl, direction = "", index] = /ACL (\S+), (ingress|egress) rule (\d+)/.exec(end) ?? [];
  const isBlocked = outcome === "dropped" || outcome === "rejected";
  return (
    <>
      <ol className="trace">
        {steps.map(({ at: location, what: description }, index) => (
          <li key={index} data-tone={isBlocked && index === steps.length - 1 ? "bad" : "good"}>
            <strong>
              <Text>{capitalize(location)}</Text>
            </strong>
            <Text muted>{capitalize(description)}</Text>
          </li>
        ))}
      </ol>
      <Notice tone={isBlocked ? "bad" : "good"}>{capitalize(end)}</Notice>
      {acl && <Rule acl={acl} direction={direction} index={Number(index)} />}
    </>
  );
}

/** Traces the path of a packet through the OVN networks, without sending a packet. */
export function Trace() {
  const { project } = useProject();
  const instances = useInstances()?.filter((row) => row.project === project && row.status === "Running") ?? [];
  const [input, setInput] = useState(INITIAL_INPUT);
  const [submittedInput, setSubmittedInput] = useState<typeof INITIAL_INPUT>();
  const portOf = ({ protocol, port }: typeof INITIAL_INPUT) => (protocol === "icmp" ? "" : port);
  const { instance, address, protocol } = submittedInput ?? INITIAL_INPUT;
  const url = urlOf("/1.0/network-trace", {
    project,
    instance,
    address,
    protocol,
    port: portOf(submittedInput ?? INITIAL_INPUT),
  });
  const { data, error, refetch } = useRequest<Schema<"NetworkTrace">>(
    { method: "get", url },
    // `every: false` turns off the periodic repetition of the request.
    { enabled: Boolean(submittedInput), every: false },
  );
  const addresses = instances.flatMap((row) => row.addresses.map((value) => ({ value, label: row.name })));
  const protocolArgs =
    input.protocol === "icmp" ? [] : [`--protocol=${input.protocol}`, `--port=${input.port || "PORT"}`];
  return (
    <Columns>
      <Panel title="Packet">
        <Form onSubmit={() => (submittedInput === input ? refetch() : setSubmittedInput(input))}>
          <Fields
            focus={false}
            input={input}
            onChange={setInput}
            error={error}
            fields={[
              {
                name: "instance",
                label: "From instance",
                required: true,
                options: instances.map(({ name }) => name),
                help: "It must be on an OVN network.",
              },
              {
                name: "address",
                label: "To address",
                required: true,
                // The options are only suggestions: any text is accepted.
                free: true,
                options: addresses.slice(0, MAX_SUGGESTED_ADDRESSES),
              },
              { name: "protocol", label: "Protocol", options: ["icmp", "tcp", "udp"] },
              input.protocol !== "icmp" && { name: "port", label: "Port", type: "number", required: true },
            ]}
          />
          {/* Shows the equivalent `basalt` command line. */}
          <Command
            text={basaltCommandLine([
              "network",
              "trace",
              input.instance || "INSTANCE",
              input.address || "ADDRESS",
              ...protocolArgs,
              "--project",
              project,
            ])}
          />
          <div>
            <Button submit variant="primary">
              Trace
            </Button>
          </div>
        </Form>
      </Panel>
      <Panel title="Path">
        {data && <TracePath trace={data} />}
        {!data &&
          (submittedInput && !error ? (
            <Skeleton />
          ) : (
            <p className="muted">
              Shows each switch, router and rule that the packet would pass, up to the rule that drops it. No packet is
              sent.
            </p>
          ))}
      </Panel>
    </Columns>
  );
}
