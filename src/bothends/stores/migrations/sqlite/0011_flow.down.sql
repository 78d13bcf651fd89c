drop table bothends_timers;
