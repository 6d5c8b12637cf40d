// The keepalive thread's program. It posts 0 when it is ready, and then the key of each lost renewal.

import { parentPort } from 'node:worker_threads';
import { Keeper, type Order } from './keeper.js';

const keeper = new Keeper((key) => parentPort?.postMessage(key));
parentPort?.on('message', ([order, sentMs]: [Order, number]) => keeper.obey(order, sentMs));
parentPort?.postMessage(0);
