// The keepalive thread's program. It posts an empty text when it is ready, then each lost session's id.

import { parentPort } from 'node:worker_threads';
import { Keeper, type Order } from './keeper.js';

const keeper = new Keeper((id) => parentPort?.postMessage(id));
parentPort?.on('message', ([order, sentMs]: [Order, number]) => keeper.obey(order, sentMs));
parentPort?.postMessage('');
