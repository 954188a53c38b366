// The error pages.
import { Compass, Lock, RefreshCw, TriangleAlert } from "lucide-react";
import { Button, Empty, messageOf, Page } from "../ui";

export function NotFound() {
  return (
    <Page title="Not found">
      <Empty
        icon={Compass}
        title="There is no page at this address"
        action={<Button to="/">Go to the start page</Button>}
      />
    </Page>
  );
}

export function Forbidden() {
  return (
    <Page title="No permission">
      <Empty icon={Lock} title="Your identity may not see this page">
        An administrator can add it to a group that has the permission.
      </Empty>
    </Page>
  );
}

/** Shown when a page has thrown an exception, or its code could not be loaded. */
export function Crashed({ error }: { error: unknown }) {
  const reloadButton = (
    <Button variant="primary" icon={RefreshCw} onPress={() => location.reload()}>
      Reload
    </Button>
  );
  // Browsers have no common error type for a failed import, so the message is matched.
  const isImportFailure = /dynamically imported module|module script/i.test(messageOf(error));
  return (
    <Page title={isImportFailure ? "Reload the console" : "Error"}>
      {isImportFailure ? (
        <Empty icon={RefreshCw} title="This part of the console could not be loaded" action={reloadButton}>
          The server has been upgraded since you opened it, or cannot be reached.
        </Empty>
      ) : (
        <Empty icon={TriangleAlert} title="The console could not show this page" action={reloadButton}>
          {messageOf(error)}
        </Empty>
      )}
    </Page>
  );
}
