// The Settings page: the server's configuration, and information about the member that serves the console.
import { ObjectEditor } from "../../actions";
import { request, useSession } from "../../api";
import { BASE_PATH, Facts, Page, Panel, Tabs, Text } from "../../ui";

export default function SettingsPage() {
  // `need` is the permission that editing requires, and `entity` selects the list of valid configuration keys. The
  // editor also shows the equivalent command, `basalt NOUN set WORDS`. `words` are the arguments that identify the
  // object, and are empty because `basalt config set` without an instance name changes the server.
  const editor = (
    <ObjectEditor
      source={request("get", "/1.0", {})}
      name="the settings"
      need="cluster"
      entity="server"
      fields={["config"]}
      noun={["config"]}
      words={[]}
    />
  );
  return (
    <Page title="Settings">
      <Tabs
        tabs={[
          { id: "configuration", label: "Configuration", content: editor },
          { id: "about", label: "About", content: <About /> },
        ]}
      />
    </Page>
  );
}

function About() {
  const { server } = useSession();
  const host = server?.environment;
  return (
    <Panel title="The member that serves this console">
      <Facts
        items={[
          ["Name", host?.server_name],
          ["Basalt", host?.basalt_version],
          ["System", host && `${host.os_name} ${host.os_version}, ${host.kernel} ${host.kernel_version}`],
          ["Addresses", host?.addresses.join(", ")],
          [
            "Certificate",
            <Text key="fingerprint" mono>
              {host?.certificate_fingerprint}
            </Text>,
          ],
          [
            "Licences",
            <a key="licenses" href={`${BASE_PATH}/licenses.txt`} target="_blank" rel="noopener">
              Libraries in this console
            </a>,
          ],
        ]}
      />
    </Panel>
  );
}
