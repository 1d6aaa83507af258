#!/bin/sh
# Replaces the outdated pods that are down. The arguments are the StatefulSets.
if ! kelda pod --help > /dev/null 2>&1; then
  echo "No pod was replaced, because the image is older than the chart."
  exit
fi
for name; do
  kelda pod replace-stuck --statefulset "$name"
done
