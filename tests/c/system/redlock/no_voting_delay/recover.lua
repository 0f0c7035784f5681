-- A mutant that lets a recovered instance vote immediately (model h1).
ARGV[6] = '0'
--@include ../../../../../src/backends/redlock/lua/recover.lua
