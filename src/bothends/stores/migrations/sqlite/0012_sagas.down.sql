drop table bothends_sagas;
