-- This file puts the wrappers of the built-in functions in place.

-- A database that is about to be loaded gets the wrappers too, because its defaults and views are to call them. After the load
-- this file runs again, and adds those that wait for the database's log level.
SELECT quorate.wrap_builtins();
