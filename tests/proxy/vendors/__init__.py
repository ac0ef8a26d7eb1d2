"""Strict vendors that speak the forms which the official SDKs expect. They share no code with Tollgate."""
