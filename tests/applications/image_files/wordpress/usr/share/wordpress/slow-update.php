<?php
// Stands in for a slow update, which would need the internet. It uses the updater's own maintenance mode.
define('FS_METHOD', 'direct');
require __DIR__ . '/wp-load.php';
require ABSPATH . 'wp-admin/includes/admin.php';
require ABSPATH . 'wp-admin/includes/class-wp-upgrader.php';
current_user_can('update_core') || wp_die('Log in first.', 403);
WP_Filesystem();
$upgrader = new WP_Upgrader(new Automatic_Upgrader_Skin());
$upgrader->init();
$upgrader->maintenance_mode(true);
sleep((int) $_POST['seconds']);
$upgrader->maintenance_mode(false);
echo 'updated';
