module pawl

go 1.21
