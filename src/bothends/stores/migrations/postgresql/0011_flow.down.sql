drop table {s}.timers;
