// The keepalive thread's program. It posts an empty text when it is ready, then each lost session's path.

import { parentPort } from 'node:worker_threads';
import { Keeper, type Order } from './keeper.js';

const keeper = new Keeper((path) => parentPort?.postMessage(path));
parentPort?.on('message', ([order, sentMs]: [Order, number]) => keeper.obey(order, sentMs));
parentPort?.postMessage('');
