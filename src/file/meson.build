file_sources = files('counter.c', 'counter_clock.c', 'doctor.c', 'file.c', 'lockfile.c', 'name.c', 'path.c', 'place.c', 'records.c', 'wait.c')
