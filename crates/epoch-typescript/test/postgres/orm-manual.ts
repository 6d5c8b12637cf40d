// The manual's examples for Knex, TypeORM and Sequelize. They also show that the types fit without a cast.

import { connect } from 'epochd';
import createKnex from 'knex';
import { DataTypes, Sequelize } from 'sequelize';
import { DataSource, EntitySchema } from 'typeorm';

const url = process.env.DATABASE_URL ?? '';
const id = 'orm';
const client = connect();
const knex = createKnex({ client: 'pg', connection: url });
// eslint-disable-next-line @typescript-eslint/no-unsafe-class-instance-assignment -- TypeORM's options are a class.
const ReportEntity = new EntitySchema<{ id: string; body: string }>({
  name: 'report',
  columns: { id: { type: 'text', primary: true }, body: { type: 'text' } },
});
const dataSource = await new DataSource({ type: 'postgres', url, entities: [ReportEntity] }).initialize();
const sequelize = new Sequelize(url, { logging: false, define: { freezeTableName: true, timestamps: false } });
const Report = sequelize.define('report', { id: { type: DataTypes.TEXT, primaryKey: true }, body: DataTypes.TEXT });

await client.withGrant(`reports/${id}`, { barriers: [knex, dataSource, sequelize] }, async (g) => {
  await knex.transaction(async (trx) => {
    await g.admit(trx);
    await trx('report').insert({ id, body: 'by Knex' });
  });
  await dataSource.transaction(async (manager) => {
    await g.admit(manager); // or a query runner, after startTransaction()
    await manager.insert(ReportEntity, { id, body: 'by TypeORM' });
  });
  await sequelize.transaction(async (transaction) => {
    await g.admit({ sequelize, transaction });
    await Report.create({ id, body: 'by Sequelize' }, { transaction });
  });
});

await Promise.all([client.close(), knex.destroy(), dataSource.destroy(), sequelize.close()]);
