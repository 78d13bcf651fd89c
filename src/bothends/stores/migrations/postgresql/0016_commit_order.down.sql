-- DROP TRIGGER would lock the children before the parent, and could deadlock with a writer, which locks them the other way round.
-- The replica identities stay, since a subscriber may depend on them.
do $$
begin
    lock table {s}.outbox;
    drop trigger outbox_at_commit on {s}.outbox;
end $$;
drop function {s}.outbox_at_commit, {s}.outbox_move_overtaken;
