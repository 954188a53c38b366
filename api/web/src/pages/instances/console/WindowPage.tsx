import { Suspense } from "react";
import { ManualButton } from "../../../shell";
import { capitalize, Page, Skeleton, useParam } from "../../../ui";
import { InstanceStatus } from "../common";
import { WithInstance } from "../WithInstance";
import { Guest } from "./Guest";

/** A terminal, text console or screen in a window of its own. */
export default function WindowPage() {
  const viewParam = useParam("view");
  const view = viewParam === "screen" || viewParam === "console" ? viewParam : "terminal";
  return (
    <WithInstance>
      {(instance) => (
        <Page
          title={`${capitalize(view)} of ${instance.name}`}
          status={<InstanceStatus instance={instance} />}
          actions={<ManualButton />}
        >
          <Suspense fallback={<Skeleton />}>
            <Guest instance={instance} view={view} />
          </Suspense>
        </Page>
      )}
    </WithInstance>
  );
}
