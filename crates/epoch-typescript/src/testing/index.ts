// A private cluster for your tests, in any test runner.

export { startCluster } from './cluster.js';
export type { ClusterOptions, FaultOptions, GuardOptions, TestCluster } from './cluster.js';
