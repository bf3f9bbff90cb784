// Imports from other servers: their passes, and what they could not copy.

import { Import, Plus } from "lucide-react";
import { useState } from "react";
import { api, call, messageOf, type Reply, useGet } from "../api/client";
import { bytes, count, dateTime, plural, sentence } from "../text/format";
import { Badge, Button, Card, Empty, Notice, Page, type Tone } from "../ui/basics";
import { Action, Remove, showDialog } from "../ui/dialog";
import { Check, FilesystemSelect, Input, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

type Report = Reply<"/v1/imports">["imports"][number];

const TONES: Record<Report["state"], Tone> = {
  running: "info",
  complete: "good",
  incomplete: "warning",
  failed: "critical",
  stopped: "neutral",
};

const passOf = (values: Values) => ({ verify: values.flag("verify"), delete: values.flag("delete") });

const PassFields = () => (
  <>
    <Check label="Verify the content of all files" name="verify" hint="This reads both sides whole." />
    <Check
      label="Delete what only the target has"
      name="delete"
      hint="Only what this import has brought, and nobody has changed here."
    />
  </>
);

function SourceFields() {
  const [url, setUrl] = useState("");
  const [isSmb, isS3] = [/^\s*smb:/i.test(url), /^\s*s3:/i.test(url)];
  return (
    <>
      <Input
        label="Source"
        name="url"
        hint="nfs://HOST/PATH, smb://HOST/SHARE/DIR or s3://BUCKET/PREFIX"
        onChange={(event) => setUrl(event.target.value)}
      />
      {isS3 && (
        <div className="columns">
          <Input label="Endpoint" name="endpoint" optional hint="Empty for Amazon." />
          <Input label="Region" name="region" optional />
        </div>
      )}
      {(isSmb || isS3) && (
        <div className="columns">
          <Input label={isS3 ? "Access key" : "User"} name="user" />
          <Input label={isS3 ? "Secret key" : "Password"} name="password" type="password" autoComplete="new-password" />
        </div>
      )}
    </>
  );
}

async function start(values: Values) {
  const { text, optional } = values;
  const body = {
    url: text("url"),
    target: `${text("filesystem")}/${text("path")}`,
    user: optional("user"),
    password: values.raw("password") || undefined,
    endpoint: optional("endpoint"),
    region: optional("region"),
    exclude: values.names("exclude"),
    pass: passOf(values),
  };
  return `Started import ${(await call(api.POST("/v1/imports", { body }))).id}`;
}

async function problemsOf(id: number) {
  const { report, problems } = await call(api.GET("/v1/imports/{id}", { params: { path: { id } } }));
  const unlisted = report.counts.problems - problems.length;
  return (
    <>
      {unlisted > 0 && <Notice>There are {count(unlisted)} more. The next pass lists those that remain.</Notice>}
      <Table
        rows={problems}
        id={(it) => it.path}
        text={(it) => `${it.path} ${it.reason}`}
        empty={null}
        columns={[
          ["Path", (it) => it.path, "name"],
          ["Reason", (it) => it.reason, "wide"],
        ]}
      />
    </>
  );
}

function Actions({ id, state, counts }: Report) {
  const params = { path: { id } };
  const show = () =>
    problemsOf(id)
      .catch((error) => <Notice tone="critical">{messageOf(error)}</Notice>)
      .then((content) => showDialog(`Problems of import ${id}`, content));
  const stop = () => call(api.POST("/v1/imports/{id}/stop", { params })).then(() => `Stopped import ${id}`);
  const repeat = (values: Values) =>
    call(api.POST("/v1/imports/{id}/repeat", { params, body: passOf(values) })).then(() => `Started import ${id}`);
  return (
    <>
      {counts.problems > 0 && <Button label={plural(counts.problems, "problem")} onClick={() => void show()} />}
      {state === "running" ? (
        <Action label="Stop" submit="Stop" run={stop}>
          <p>The next pass continues the work of this one.</p>
        </Action>
      ) : (
        <Action label="Repeat" submit="Start" run={repeat}>
          <p>Files that differ are replaced by those of the source, even if they are newer here.</p>
          <PassFields />
        </Action>
      )}
      <Remove verb="Remove" what={`import ${id}`} run={() => call(api.DELETE("/v1/imports/{id}", { params }))}>
        <p>It stops, and its password is forgotten. The files stay.</p>
      </Remove>
    </>
  );
}

export function Imports() {
  const query = useGet("/v1/imports", { seconds: 2 });
  const add = (
    <Action label="Start import" icon={Plus} look="primary" submit="Start" run={start}>
      <SourceFields />
      <div className="columns">
        <FilesystemSelect />
        <Input label="Directory" name="path" defaultValue="/" hint="Files of the same names are replaced." />
      </div>
      <Input label="Names to leave out" name="exclude" optional hint="With commas, such as .snapshot, Thumbs.db" />
      <PassFields />
    </Action>
  );
  return (
    <Page title="Imports" about="Copies from another server. Repeat one until the clients move." actions={add}>
      <Card>
        <Loaded query={query}>
          {({ imports }) => (
            <Table
              rows={imports}
              id={(it) => String(it.id)}
              text={(it) => `${it.url} ${it.target}`}
              empty={
                <Empty icon={Import} title="No imports">
                  An import copies an NFS export, an SMB share or an S3 bucket, and never changes it.
                </Empty>
              }
              columns={[
                [
                  "Source",
                  (it) => (
                    <>
                      {it.url}
                      <small>to {it.target}</small>
                    </>
                  ),
                  "name",
                ],
                [
                  "Last pass",
                  (it) => (
                    <>
                      <Badge tone={TONES[it.state]}>{sentence(it.state)}</Badge>
                      <small>{it.error ?? dateTime(it.ended ?? it.started)}</small>
                      {it.warnings && <small>Warning: {it.warnings.join("; ")}</small>}
                    </>
                  ),
                  "wide",
                ],
                ["Found", (it) => count(it.counts.found), "number"],
                ["Copied", (it) => count(it.counts.copied), "number"],
                ["Data", (it) => bytes(it.counts.bytes), "number"],
              ]}
              actions={(it) => <Actions {...it} />}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
