"""The installer, the local screen and the system upgrade of the Plexus appliance."""
