import { App } from 'raftq';

const app = new App();
const add = app.task('add', ({ a, b }: { a: number; b: number }) => a + b);

const job = await add.submit({ a: 2, b: 3 });
void job.result().then(console.log); // 5
await app.work(); // until Ctrl-C
