// The nodes of a cluster, join tokens and floating addresses.

import { Globe, Plus, Server } from "lucide-react";
import { api, call, useGet, useIsAdmin, useStatus, type Reply } from "../api/client";
import { link } from "../route";
import { bracketed } from "../text/commands";
import { dateTime, NONE, sentence } from "../text/format";
import { Badge, Card, Empty, LinkButton, Message, Notice, Page } from "../ui/basics";
import { Copyable } from "../ui/copy";
import { Action, Remove } from "../ui/dialog";
import { Input, TypeToConfirm, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";
import { DataMovement } from "./layout";

/** Unlike the status, this is also known while a cluster is forming or has no owner. */
export const isCluster = (list?: Reply<"/v1/nodes">) => list?.nodes.some((node) => node.port != null) ?? false;

async function joinToken() {
  const { token, expires } = await call(api.POST("/v1/cluster/tokens"));
  return (
    <>
      <Copyable label={`Join token, valid for one server until ${dateTime(expires)}`} text={token} />
      <p>
        Open the console of the new server, choose “Join a cluster” and paste the token. Or save it there as a file and
        run:
      </p>
      <Copyable text="plexus cluster join --token-file token" />
    </>
  );
}

async function addAddress(values: Values) {
  const body = { address: values.text("address"), interface: values.optional("interface") };
  await call(api.POST("/v1/addresses", { body }));
  return `Added ${body.address}`;
}

function Addresses() {
  const query = useGet("/v1/addresses");
  const add = (
    <Action label="Add address" icon={Plus} submit="Add" run={addAddress}>
      <Input
        label="Address"
        name="address"
        placeholder="192.0.2.10/24"
        hint="An unused address in the nodes' subnet, with its prefix length."
      />
      <Input
        label="Interface"
        name="interface"
        optional
        hint="By default each node uses its interface in that subnet."
      />
    </Action>
  );
  return (
    <Card title="Floating addresses" actions={add}>
      <Loaded query={query}>
        {({ addresses }) => (
          <Table
            rows={addresses}
            id={(it) => it.address}
            empty={
              <Empty icon={Globe} title="No floating addresses">
                A floating address moves to another node when its node fails, so that clients carry on.
              </Empty>
            }
            columns={[
              ["Address", (it) => it.address, "name"],
              ["Tenant", (it) => it.tenant ?? "default"],
              ["State", (it) => <Badge tone={it.state === "serving" ? "good" : "warning"}>{sentence(it.state)}</Badge>],
              ["Node", (it) => it.node ?? NONE],
              ["Interface", (it) => it.interface ?? "Automatic"],
              [
                "Problems",
                (it) =>
                  it.problems.map(({ node, reason }) => (
                    <small key={node}>
                      Node {node}: {reason}
                    </small>
                  )),
                "wide",
              ],
            ]}
            actions={({ address }) => (
              <Remove
                verb="Remove"
                what={`address ${address}`}
                run={() =>
                  call(api.DELETE("/v1/addresses/{ip}", { params: { path: { ip: address.split("/")[0] ?? "" } } }))
                }
              >
                <p>Clients that use this address lose their connection, open files and locks.</p>
              </Remove>
            )}
          />
        )}
      </Loaded>
    </Card>
  );
}

async function setOwners(values: Values) {
  const { wanted } = await call(api.PUT("/v1/cluster/owners", { body: { owners: values.text("owners") } }));
  return `Owners wanted: ${wanted}`;
}

function Owners() {
  const query = useGet("/v1/cluster/owners", { seconds: 2 });
  const change = (
    <Action label="Change owners" submit="Change" run={setOwners}>
      <Input
        label="Owners"
        name="owners"
        placeholder="all"
        hint="“all”, the default, or a limit from 1 to 8. Clients pause briefly while the shards move."
      />
    </Action>
  );
  return (
    <Card title="Metadata owners" actions={change}>
      <Loaded query={query}>
        {({ wanted, owners }) => (
          <p>
            Owners share the metadata work. Wanted: {wanted}. At work: {owners.length}.
          </p>
        )}
      </Loaded>
    </Card>
  );
}

function NodeActions({ node: { id, state, voter } }: { node: Reply<"/v1/nodes">["nodes"][number] }) {
  const drives = useGet("/v1/drives").data?.drives;
  const drained = drives?.every((drive) => drive.node !== id) && !voter;
  const params = { path: { id } };
  async function drain() {
    await call(api.POST("/v1/nodes/{id}/drain", { params }));
    return `Draining node ${id}`;
  }
  if (state === "up" && !drained) {
    // A cluster that is forming or has no owner lists no drives.
    if (!drives) return null;
    return (
      <Action label="Drain" title={`Drain node ${id}`} look="small" submit="Drain" run={drain}>
        <p>Its data move to the other nodes. When it is empty, you can remove it.</p>
      </Action>
    );
  }
  return (
    <Remove verb="Remove" what={`node ${id}`} run={() => call(api.DELETE("/v1/nodes/{id}", { params }))}>
      <Notice tone="warning">
        {drained
          ? "The node leaves the cluster for good."
          : "The node and the data on its drives are given up for good. If it is only restarting, wait instead. The rebuild waits if the other drives reach 90 %."}
      </Notice>
      <TypeToConfirm word={`node ${id}`} />
    </Remove>
  );
}

export function Nodes() {
  const [query, isAdmin, { data, error }] = [useGet("/v1/nodes", { seconds: 2 }), useIsAdmin(), useStatus()];
  const cluster = isCluster(query.data);
  const waiting = data?.cluster?.node_conditions?.filter((it) => it.kind === "clients_wait");
  const add = (
    <Action label="Add node" icon={Plus} look="primary" submit="Create a join token" run={joinToken}>
      <p>A new server joins with a one-time token. Keep the token secret: a node can read all data.</p>
    </Action>
  );
  const single = (
    <Empty icon={Server} title="This is a single server">
      <p>A cluster of three or more servers survives the loss of a whole server.</p>
      {isAdmin && <LinkButton label="Create or join a cluster" href={link("setup")} />}
    </Empty>
  );
  return (
    <Page title="Nodes" about="The servers of this system. Every node serves every protocol." actions={cluster && add}>
      {cluster && error && (
        <Notice tone="warning">
          <Message text={error.message} />
        </Notice>
      )}
      {waiting?.map((it) => (
        <Notice key={`${it.node} ${it.message}`} tone="warning">
          Node {it.node} {it.message}.
        </Notice>
      ))}
      <DataMovement />
      <Card>
        <Loaded query={query}>
          {({ nodes }) => (
            <Table
              rows={cluster ? nodes : []}
              id={(it) => it.id}
              empty={single}
              columns={[
                ["Node", (it) => `Node ${it.id}`, "name"],
                ["State", (it) => <Badge tone={it.state === "up" ? "good" : "critical"}>{sentence(it.state)}</Badge>],
                [
                  "Address",
                  (it) => (
                    <code>
                      {bracketed(it.address)}:{it.port}
                    </code>
                  ),
                ],
                ["Role", (it) => (it.owner || it.shards ? "Owner and voter" : it.voter ? "Voter" : "Storage")],
                ["Shards", (it) => it.shards ?? 0],
                ["Failure domain", (it) => it.domain ?? "Its own"],
              ]}
              actions={(node) => <NodeActions node={node} />}
            />
          )}
        </Loaded>
      </Card>
      {cluster && <Owners />}
      {cluster && <Addresses />}
    </Page>
  );
}
