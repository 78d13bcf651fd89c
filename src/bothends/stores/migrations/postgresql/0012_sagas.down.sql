drop table {s}.sagas;
