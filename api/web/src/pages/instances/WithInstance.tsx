import { Box } from "lucide-react";
import { Fragment, type ReactNode } from "react";
import { type InstanceRow, useGet, useInstance } from "../../api";
import { useProject } from "../../shell";
import { Button, Empty, messageOf, Page, Skeleton, useParam } from "../../ui";

/** Looks up the instance that the URL names, and passes it to `children`. */
export function WithInstance({ children }: { children: (instance: InstanceRow) => ReactNode }) {
  const name = useParam("name");
  const { project } = useProject();
  const instance = useInstance(project, name);
  // `useInstance` reads the live table of instances that the server streams. A new instance may not be in that table
  // yet, so only a direct request can establish that an instance does not exist.
  const { error } = useGet("/1.0/instances/{name}", { name, project }, { enabled: !instance });
  if (instance) return <Fragment key={instance.id}>{children(instance)}</Fragment>;
  return (
    <Page title={name} crumbs={[{ label: "Instances", to: "/instances" }]}>
      {error ? (
        <Empty icon={Box} title={messageOf(error)} action={<Button to="/instances">Show the instances</Button>} />
      ) : (
        <Skeleton />
      )}
    </Page>
  );
}
