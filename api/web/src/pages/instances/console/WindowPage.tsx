import { Suspense } from "react";
import { ManualButton } from "../../../shell";
import { capitalize, Page, Skeleton, useParam } from "../../../ui";
import { InstanceStatus } from "../common";
import { WithInstance } from "../WithInstance";
import { Guest } from "./Guest";

/**
 * A page for a separate browser window. It shows a terminal, the text console or the graphical screen of the instance
 * that the URL names. `WithInstance` looks up the instance, and `Guest` connects to it and renders the chosen view.
 */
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
