"""What ``Service.saga`` declares: a consumer whose handlers move instances. ``bothends.sagas`` has what works on them from
above the engine: deadlines, the search, and the operators' verbs."""
