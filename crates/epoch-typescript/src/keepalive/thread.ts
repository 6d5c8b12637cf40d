// The keepalive thread's program. It posts 0 when it is ready, and then the key of each renewal that is lost or
// has followed to a new epoch.

import { parentPort } from 'node:worker_threads';
import { Keeper, type Order } from './keeper.js';

const keeper = new Keeper((key) => parentPort?.postMessage(key));
parentPort?.on('message', ([order, sentMs]: [Order, number]) => keeper.obey(order, sentMs));
parentPort?.postMessage(0);
