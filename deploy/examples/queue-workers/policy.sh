#!/bin/sh
# Prints the number of workers: one for every two orders that are waiting or running. Replace it with your own policy.
set -e
waiting=$(redis-cli -e llen orders)
running=$(redis-cli -e llen running)
echo $(((waiting + running + 1) / 2))
