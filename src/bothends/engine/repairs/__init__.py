"""Operations that both workers and operator commands perform: redriving dead letters, purging old rows, and writing audit
rows."""
