// The keepalive thread's program. It posts an empty string when it is ready, and then the id of each lost session.

import { parentPort } from 'node:worker_threads';
import { Keeper, type Order } from './keeper.js';

const keeper = new Keeper((id) => parentPort?.postMessage(id));
parentPort?.on('message', ([order, sentMs]: [Order, number]) => keeper.obey(order, sentMs));
parentPort?.postMessage('');
