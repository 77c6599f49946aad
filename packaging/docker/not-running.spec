unix:///Trunkline is unavailable: its relay for Docker is not running; hint: check the service trunkline-docker, and that `trunkline version` works
