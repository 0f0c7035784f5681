module example.com/pawl

go 1.21
