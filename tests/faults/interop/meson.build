subdir('flock')
