drop table {s}.tasks;
