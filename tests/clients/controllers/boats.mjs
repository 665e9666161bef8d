// The controller of boats, by an informer of @kubernetes/client-node: each boat owns a ConfigMap with its color, and says so in its status.
import * as k8s from '@kubernetes/client-node';

const config = new k8s.KubeConfig();
config.loadFromCluster();
const custom = config.makeApiClient(k8s.CustomObjectsApi);
const objects = k8s.KubernetesObjectApi.makeApiClient(config);
const boats = { group: 'node.example.com', version: 'v1', namespace: 'clients', plural: 'boats' };

async function reconcile({ apiVersion, kind, metadata: { name, namespace, uid, deletionTimestamp }, spec: { color } }) {
  const set = (path, value) => ({ ...boats, name, body: [{ op: 'add', path, value }] });
  if (deletionTimestamp) {
    console.log('scrapped', name);
    return custom.patchNamespacedCustomObject(set('/metadata/finalizers', []));
  }
  await custom.patchNamespacedCustomObject(set('/metadata/finalizers', ['example.com/scrap']));
  const metadata = { name, namespace, ownerReferences: [{ apiVersion, kind, name, uid }] };
  const child = { apiVersion: 'v1', kind: 'ConfigMap', metadata, data: { color } };
  await objects.patch(child, undefined, undefined, 'boats', true, k8s.PatchStrategy.ServerSideApply);
  return custom.patchNamespacedCustomObjectStatus(set('/status', { color }));
}

const path = '/apis/node.example.com/v1/namespaces/clients/boats';
const informer = k8s.makeInformer(config, path, () => custom.listNamespacedCustomObject(boats));
let turn = Promise.resolve();
for (const change of ['add', 'update']) {
  informer.on(change, (boat) => (turn = turn.then(() => reconcile(boat)).catch(console.error)));
}
informer.on('error', (error) => {
  console.error(error);
  setTimeout(() => informer.start(), 1000);
});
await informer.start();
