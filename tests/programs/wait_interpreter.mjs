// Interprets the programs of `wait_generator.py`.

import { appendFileSync, readFileSync } from 'node:fs';

class Planned extends Error {}

export async function interpretWaits({ name: jobName, ops: program, hangs_at: hangsAt }, job) {
  let hang;

  /** Returns how often the job has recorded this line. */
  async function record(line) {
    if (hang) await hang; // Otherwise a hang would decide a race.
    appendFileSync(`${jobName}.events`, `${line}\n`);
    const lines = readFileSync(`${jobName}.events`, 'utf8').trim().split('\n');
    if (lines.length === hangsAt) await (hang = new Promise(() => undefined));
    return lines.filter((each) => each === line).length;
  }

  async function step({ name, fails, inside }) {
    const succeeded = await job.step(name, async () => {
      const succeeds = (await record(`call ${name}`)) > fails;
      if (!succeeds && !inside) throw new Planned('planned');
      return succeeds;
    });
    await record(`saved ${name}`);
    return succeeded;
  }

  const actions = {
    step,
    async try(op, values) {
      let failure;
      try {
        if (await step(op)) return;
      } catch (error) {
        if (!(error instanceof Planned)) throw error;
        failure = error;
      }
      await run(op.ops, values);
      if (op.rethrows) throw failure;
    },
    async wait({ name }, values) {
      values.push(await job.waitFor(name, { timeout: '1d' }));
      await record(`got ${name} ${values.at(-1)}`);
    },
    async sleep({ name }) {
      await job.sleep(name, '1d');
      await record(`got ${name} ${name}`);
    },
    async loop({ name, rounds }) {
      const cursor = await job.cursor(name, 0);
      for (const ops of rounds.slice(cursor.value)) {
        await run(ops);
        await cursor.save(cursor.value + 1);
      }
    },
    async race({ name, branches, helpers }) {
      const through = async (count, ops) => await (count > 0 ? through(count - 1, ops) : run(ops));
      const running = branches.map((ops, index) => through(helpers[index], ops).then(() => index));
      const winner = await Promise.race(running);
      await record(`won ${name} ${winner}`);
      await step({ name: `${name}-${winner}`, fails: 0 });
      await Promise.all(running);
    },
  };

  async function run(ops, values = []) {
    for (const op of ops) await actions[op.op](op, values);
    return values;
  }

  try {
    return await run(program);
  } finally {
    await record('exit');
  }
}
